"""Merges the tasks of a batched function into shared calls (S35).

`decorator` has `@batched`, and `seam` is what the engine sees.

Each task keeps its own record, attempt and outcome. The attempts share only the call of the function, its slot, and its
start of each rate. Nothing about that is stored, so recovery and the storages know nothing of it.

1. An ordinary claim takes the best ready task. Its attempt joins the `Pool` of its `CallKey` (`keys`, `pools`).
2. The attempt decodes its arguments and asks the cache, as any other does. Then it waits in the pool (`attempt`).
3. The pool asks the worker for further tasks with that key, which the next write claims (`search`, `passed`).
4. When the pool is full, or no further task is ready, its attempts make a `SharedCall` (`shared_call`).
"""
