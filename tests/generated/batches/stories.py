"""What a seed stands for: some functions, and a story of what happens to their tasks.

A story does not depend on the state of the queue, so both plays get the same one.
"""

from random import Random
from typing import Any, NamedTuple

from durable_queue import RateLimit

LENGTH = 30
RETRY_DELAY = 2
REQUESTS = ("cancel", "force", "hold", "interrupt")
VERBS = {
    "enqueue": 9,
    "end a call": 9,
    "pass time": 4,
    **dict.fromkeys(REQUESTS, 1),
    "release": 2,
    "lose writes": 1,
    "lose answers": 1,
    "stop": 1,
    "crash": 1,
}


class Function(NamedTuple):
    """A task function.

    Attributes:
        waits: whether each call lasts until the story ends it.
        by_host: whether `limit_by` gives the host of an item.
        host_rate: a rate whose `key_of` gives that host.
        child: the name of the function whose outputs it returns.
        pauses: whether its passing errors are `RetryAfter`.
    """

    name: str
    form: str
    size: int
    wait: int | None
    splits: bool
    waits: bool
    cache: str | None
    max_concurrent: int | None
    rates: tuple[RateLimit, ...]
    by_host: bool
    host_rate: RateLimit | None
    child: str
    pauses: bool

    @property
    def returns_dict(self) -> bool:
        """Only with a cache are the items of a call distinct, so that each task can have a result of its own."""
        return bool(self.cache) and self.size % 2 == 0


class Job(NamedTuple):
    """A task that the story enqueues.

    Attributes:
        item: a host, a kind that says what a function does with the item, and a number.
        through: the function whose output for the item takes the place of the item.
        ambush: a request that is made during the write of its first claim, and so arrives just before its call.
    """

    name: str
    function: str
    item: str
    arguments: dict[str, str]
    through: str | None
    options: dict[str, Any]
    ambush: str | None


class Step(NamedTuple):
    """One event.

    Attributes:
        number: chooses a call, an amount of time or the failing writes.
        turns: after how many turns of the event loop the next step follows; None for when the queue rests.
    """

    verb: str
    jobs: list[Job]
    number: int
    turns: int | None


class Story:
    """Each story has its own weights, so that some dwell on a few features."""

    def __init__(self, seed: int) -> None:
        self.seed, self._chance = seed, Random(seed)
        self.slots, self.has_middleware = self._one(1, 2, 3, 4), self._one(False, False, True)
        names = "fgh"[: self._one(1, 2, 2, 3)]
        self.functions = {name: self._function(name, child=self._one(*names)) for name in names}
        self.jobs: dict[str, Job] = {}
        self._variety = self._one(0.05, 0.15, 0.4)
        weights = [weight * self._one(0.3, 1, 1, 2) for weight in VERBS.values()]
        verbs = ["enqueue", *self._chance.choices(list(VERBS), weights, k=LENGTH)]
        self.steps = [self._step(verb) for verb in verbs]

    def __str__(self) -> str:
        lines = [f"Story {self.seed}: slots={self.slots}, middleware={self.has_middleware}"]
        lines += map(str, self.functions.values())
        for verb, jobs, number, turns in self.steps:
            lines.append(f"{verb} {[job.name for job in jobs] or number}, {turns=}")
            lines += [f"    {job}" for job in jobs if verb == "enqueue"]
        return "\n".join(lines)

    def job_of(self, name: str) -> Job:
        """Return the job that a task belongs to. Its input is named ``job/input``, and its child ``job/child``."""
        return self.jobs[name.partition("/")[0]]

    def _function(self, name: str, child: str) -> Function:
        rates = None, None, None, RateLimit(1, per=2), RateLimit(3, per=5)
        max_concurrent, rate = self._one(None, None, 1, 2), self._one(*rates)
        second_rate = Random(f"rates {self.seed} {name}").choice([(), (RateLimit(4, per=12),)])
        return Function(
            name,
            form=self._one("coroutine", "coroutine", "method", "plain"),
            size=self._one(1, 2, 3, 3, 5, 12),
            wait=self._one(None, None, 0, 3),
            splits=self._one(False, True),
            waits=self._one(False, True, True),
            cache=self._one(None, None, None, "cache", "cache_by"),
            max_concurrent=max_concurrent,
            rates=(rate, *second_rate) if rate else (),
            by_host=bool(max_concurrent or rate) and self._one(False, True),
            host_rate=self._one(*rates),
            child=child,
            # Dice of its own keep the rest of each story as the tests have chosen it.
            pauses=Random(f"pauses {self.seed} {name}").random() < 0.5,
        )

    def _step(self, verb: str) -> Step:
        jobs = []
        if verb == "enqueue":
            function = self._one(*self.functions.values())
            jobs = [self._job(function) for _ in range(self._one(1, 2, 4, 9))]
        elif verb in REQUESTS:
            # Several at once, because a call is cancelled only when all its tasks are stopped.
            recent = list(self.jobs.values())[-self._one(3, 8, 20) :]
            jobs = self._chance.sample(recent, min(len(recent), self._one(1, 1, 3)))
        return Step(verb, jobs, self._chance.randrange(12), self._one(None, None, None, 0, 1, 3, 6))

    def _job(self, function: Function) -> Job:
        through = self._rarely(*self.functions)
        can_split = self.functions[through or function.name].splits
        kind = self._rarely("bad", "flaky", "outage", "parent", *["poison"] * 2 * can_split) or "good"
        number = self._chance.randrange(6) if function.cache else len(self.jobs)
        options = {"priority": self._rarely(-1, 5) or 0, "metadata": {"tenant": self._rarely("y") or "x"}}
        if not through and (group := self._rarely("one", "two")):
            options |= {"group": group, "in_order": "skip_failed"}
        model = self._rarely("small", "large")
        job = Job(
            f"j{len(self.jobs)}",
            function.name,
            item=f"{self._rarely('b', 'c') or 'a'} {kind} {number}",
            arguments={"model": model} if model else {},
            through=through,
            options=options,
            ambush=self._one(*REQUESTS, *[None] * 30),
        )
        self.jobs[job.name] = job
        return job

    def _one(self, *choices):
        return self._chance.choice(choices)

    def _rarely(self, *choices):
        return self._one(*choices) if self._chance.random() < self._variety else None
