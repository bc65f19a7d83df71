"""What a run remembers of its earlier starts, so that it can call its root anew and still repeat no effect.

Each start deletes the tasks of the start before it. `collecting` first reduces them to a *history*, which has one
*earlier call* for each call whose work the cache does not know. `stored` has these two classes and their stored form.

The root then asks for its calls again, and they get new tasks. `catching_up` keeps such a task from starting until
`matching` has looked for an equal earlier call; `identity` and `outline` say which calls are equal. `resuming` gives
the task what that call had reached: its result, its children, or its steps and its key. `matching` also decides on a
refusal.

The history does not change during a start, so a crash cannot leave it half used. A task that has resumed an earlier
call names that call in its metadata, and takes its place in the next history.
"""
