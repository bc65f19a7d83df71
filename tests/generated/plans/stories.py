"""Stories of a script that is changed, planned and run, again and again. Each plan is judged by the run after it."""

import asyncio
import random
import sys
from collections import Counter
from pathlib import Path

from durable_queue import (
    MemoryQueueStorage,
    QueueStateError,
    TaskFailedError,
    batched,
    forget,
    plan,
    run,
    task,
)
from tests.helpers.unseen import unseen

CACHES = [{}, {"cache": True}, {"cache": "arguments"}]


class World:
    """The calls of a run as pairs of function and argument, and those that are to fail or to end the program."""

    def __init__(self):
        self.calls, self.broken, self.fatal = [], set(), set()

    def enter(self, function, value):
        self.calls.append((function, value))
        if (function, value) in self.fatal:
            sys.exit()
        if (function, value) in self.broken:
            raise ValueError


_worlds = unseen([])


def read(file: Path) -> int:
    _worlds()[0].enter("read", file.name)
    return len(file.read_text())


def halve(number: int | None) -> int:
    _worlds()[0].enter("halve", number)
    return (number or 0) // 2


def add(numbers: list[int | None]) -> int:
    _worlds()[0].enter("add", tuple(numbers))
    return sum(filter(None, numbers))


def negate(numbers: list[int | None]) -> list[int]:
    _worlds()[0].calls += [("negate", number) for number in numbers]
    return [-(number or 0) for number in numbers]


def send(number: int | None, note: int) -> int:
    _worlds()[0].enter("send", number)
    return number or 0


class Story:
    """One script with its storage.

    Attributes:
        seen: how often each kind of plan has occurred, so that a test can tell that the stories are varied.
    """

    def __init__(self, seed, folder, storage, **options):
        self.draw = random.Random(seed)
        self.folder, self.storage, self.options = folder, storage, options
        self.world = World()
        _worlds()[:] = [self.world]
        caches = self.draw.choice([CACHES, CACHES[1:], CACHES[:1]])
        self.declared = {name: dict(self.draw.choice(caches)) for name in ("read", "halve", "add", "negate")}
        self.declared["send"] = {"cache_by": lambda number: f"number {number}"}
        for name in "abc":
            self.write(name)
        self.items = [self.new_item() for _ in range(self.draw.randint(1, 6))]
        self.has_parent = self.draw.random() < 0.3
        self.seen = Counter()
        self.has_run = self.has_returned = False

    def write(self, name):
        # A new size, because two writes may get the same time.
        path = self.folder / name
        path.write_text("x" * (self.draw.randint(1, 3) + (path.stat().st_size if path.exists() else 0)))

    def new_item(self, depth=2):
        """Return a function, its argument or its inputs, and whether its failure is tolerated."""
        draw = self.draw
        function = draw.choice(list(self.declared) if depth else ["read", "halve"])
        if function == "read":
            given = draw.choice("abc")
        elif function == "add":
            given = [self.new_item(depth - 1) for _ in range(draw.randint(1, 3))]
        else:
            given = self.new_item(depth - 1) if depth and draw.random() < 0.5 else draw.randrange(4)
        return function, given, draw.random() < 0.5

    def change(self):
        draw = self.draw
        match draw.choice(["nothing", "nothing", "file", "add", "remove", "shuffle", "version"]):
            case "file":
                self.write(draw.choice("abc"))
            case "add":
                self.items.append(draw.choice([self.new_item(), draw.choice(self.items)]))
            case "remove" if self.items[1:]:
                self.items.pop()
            case "shuffle":
                draw.shuffle(self.items)
            case "version":
                options = draw.choice(list(self.declared.values()))
                options["version"] = options.get("version", 1) + 1
        candidates = [
            ("read", "a"),
            ("read", "b"),
            *((name, n) for name in ("halve", "send") for n in range(4)),
        ]
        self.world.broken = set(draw.sample(candidates, draw.choice([0, 4])))
        self.world.fatal = set(draw.sample(candidates, draw.choice([0, 0, 0, 2])))

    def program(self):
        """Return what to run, and the task functions."""
        plain = {"read": read, "halve": halve, "add": add, "negate": batched(3)(negate), "send": send}
        functions = {name: task(plain[name], **options) for name, options in self.declared.items()}

        def output_of(item):
            name, given, is_tolerated = item
            if name == "read":
                arguments = [self.folder / given]
            elif name == "add":
                arguments = [[*map(output_of, given)]]
            else:
                arguments = [given if isinstance(given, int) else output_of(given)]
            call = functions[name].bind(*arguments, *([len(self.items)] if name == "send" else []))
            return call.output_or(None) if is_tolerated else call.output

        outputs = unseen([*map(output_of, self.items)])

        @task
        def parent(items: str) -> list[int | None]:
            _worlds()[0].enter("parent", None)
            return outputs()

        call = parent.bind(repr(self.items)) if self.has_parent else outputs()
        return call, [*functions.values(), parent]

    def step(self):
        """Change the script, and compare its plan with its run."""
        self.change()
        call, tasks = self.program()
        options = {"tasks": tasks, "fresh": self.draw.random() < 0.1, **self.options}
        self.world.calls.clear()
        must_run = self.forget_some(tasks) if self.has_run else set()
        answer = outcome_of(plan, call, self.storage, options)
        assert self.world.calls == []
        ending = outcome_of(
            run, call, self.storage, {**options, "max_concurrent_tasks": self.draw.choice([1, 3])}
        )
        if isinstance(self.storage, MemoryQueueStorage):
            # An exit leaves its lock to the end of the process.
            asyncio.run(self.storage.release_consumer())
        if isinstance(answer, QueueStateError):
            assert (str(answer), self.world.calls) == (str(ending), [])
            self.seen["refused"] += 1
        elif isinstance(ending, QueueStateError):
            # A plan foresees a refusal only if it knows all calls.
            assert self.has_parent or any(calls.unknown for calls in answer.values())
        else:
            self.judge(answer, has_exited=isinstance(ending, SystemExit))
            assert isinstance(ending, SystemExit) or must_run <= set(self.world.calls)
        self.has_run, self.has_returned = True, not isinstance(ending, BaseException)

    def forget_some(self, tasks):
        """Forget some cached calls of the list, and return those that the next run has to make."""
        functions = {function.__name__: function for function in tasks}
        plain = [
            (name, given) for name, given, _ in self.items if isinstance(given, int) and self.is_cached(name)
        ]
        chosen = [one for one in plain if self.draw.random() < 0.3]
        calls = [functions[name].bind(given, *([0] if name == "send" else [])) for name, given in chosen]
        if calls:
            self.seen["forgotten"] += forget(calls, self.storage, tasks=tasks, **self.options)
        # An unfinished run may go on with the results that it has.
        return set(chosen) if self.has_returned else set()

    def judge(self, answer, *, has_exited):
        made = Counter()
        for (function, _), count in Counter(self.world.calls).items():
            # If the first of some equal calls fails, the next one runs.
            made[function] += 1 if self.is_cached(function) else count
        sees_all = not (self.has_parent and answer["parent"].to_run)
        for function in {*answer, *made}:
            calls = answer.get(function)
            least, most = (calls.to_run, calls.to_run + calls.unknown) if calls else (0, 0)
            assert has_exited or made[function] >= least, (function, made, answer)
            assert not sees_all or made[function] <= most, (function, made, answer)
        if not any(calls.to_run for calls in answer.values()):
            assert not any(calls.unknown for calls in answer.values()), answer
            self.seen["nothing to run"] += 1
        for name, calls in answer.items():
            self.seen["unknown"] += calls.unknown
            self.seen["cached" if self.is_cached(name) else "done"] += calls.cached

    def is_cached(self, function):
        return not {"cache", "cache_by"}.isdisjoint(self.declared.get(function, ()))


def outcome_of(function, call, storage, options):
    try:
        return function(call, storage, **options)
    except (QueueStateError, SystemExit, TaskFailedError) as error:
        return error
