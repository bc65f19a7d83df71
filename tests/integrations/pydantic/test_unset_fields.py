"""A model remembers which of its fields were set, and constraints are left to models."""

import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from typing import Any, ClassVar, Generic, TypeVar
from uuid import UUID, uuid4

import pytest
from pydantic import (
    BaseModel,
    Field,
    FutureDate,
    FutureDatetime,
    field_serializer,
    field_validator,
    model_serializer,
    model_validator,
)

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    PayloadError,
    TaskContext,
    TaskFailedError,
    task,
)
from durable_queue.testing import MemoryEffects, advance, run_until_idle
from durable_queue_sqlite import SqliteQueueStorage
from tests.encryption.support import SECRET, both, new, old

T = TypeVar("T")


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None


class Request(BaseModel):
    task_type: ClassVar[str] = "request"
    id: UUID = Field(default_factory=uuid4)
    patches: dict[str, list[Patch]] = {}


def set_fields(model):
    return model.model_dump(exclude_unset=True)


@task
async def update(patch: Patch) -> dict[str, str | None]:
    return set_fields(patch)


@task
async def update_all(**patches: Patch) -> list[list[str]]:
    return [sorted(patch.model_fields_set) for patch in patches.values()]


@task
async def make(name: str) -> Patch:
    if not name:
        raise ValueError
    return Patch(name=name)


@task
async def parent() -> list[Patch]:
    fallback = Patch(email="fallback")
    return [Patch(email=None), make.bind("a").output_or(fallback), make.bind("").output_or(fallback)]


@task
async def outside() -> Patch:
    TaskContext.current().hand_off("ref")


FUNCTIONS = [update, update_all, make, parent, outside]


@pytest.fixture(params=[None, old], ids=["plain", "encrypted"])
async def queue(request, tmp_path):
    async with (
        SqliteQueueStorage(tmp_path / "queue.db") as storage,
        DurableQueue(storage, tasks=FUNCTIONS, encryption=request.param) as queue,
    ):
        yield queue


async def test_an_argument_an_output_and_a_result_remember(queue):
    """S22.12."""

    async def result_of(call):
        return await queue.result(await queue.enqueue(call))

    assert await result_of(update.bind(Patch(name="Ada"))) == {"name": "Ada"}
    assert await result_of(update.bind(make.bind("Bo").output)) == {"name": "Bo"}
    assert await result_of(update_all.bind(a=Patch(), b=make.bind("Bo").output)) == [[], ["name"]]
    assert list(map(set_fields, await result_of(parent.bind()))) == [
        {"email": None},
        {"name": "a"},
        {"email": "fallback"},
    ]


async def test_the_result_of_a_hand_off_remembers(queue):
    """S22.12."""
    task_id = await queue.enqueue(outside.bind())
    await run_until_idle(queue)
    await queue.complete_hand_off(task_id, reference="ref", result=Patch(name="Ada"))

    assert set_fields(await queue.result(task_id)) == {"name": "Ada"}


async def test_a_task_class_remembers_and_its_payload_has_every_field(queue):
    """S22.12: an unset field keeps the value that its factory has made."""
    queue.register(Request, lambda request, context: [request.id, set_fields(request)])
    request = Request(patches={"a": [Patch(name="Ada")]})
    record = await queue.wait(await queue.enqueue(request))

    assert record.payload == {"id": str(request.id), "patches": {"a": [{"email": None, "name": "Ada"}]}}
    assert record.result == [str(request.id), {"patches": {"a": [{"name": "Ada"}]}}]


class Dated(Patch):
    day: date | None = None

    @task
    async def later(self) -> Patch: ...


async def test_a_subclass_remembers_when_it_is_passed_on(queue):
    """S22.12, S22.15, S22.16: a model may have task methods too."""

    @task
    async def dated() -> Dated:
        return Dated(day=date(2030, 1, 2))

    @task
    async def unchanged(patch: Patch) -> list[Patch]:
        return [patch]

    for function in dated, unchanged, Dated().later:
        queue.register(function)
    [patch] = await queue.result(await queue.enqueue(unchanged.bind(dated.bind().output)))

    assert (type(patch), set_fields(patch)) == (Dated, {"day": date(2030, 1, 2)})


async def test_a_validator_sees_only_the_fields_that_were_set(queue):
    """S22.12."""

    class Either(Patch):
        @model_validator(mode="after")
        def only_one(self):
            assert len(self.model_fields_set) == 1
            return self

    @task
    async def choose(either: Either) -> str:
        return either.name

    queue.register(choose)

    assert await queue.result(await queue.enqueue(choose.bind(Either(name="Ada")))) == "Ada"


async def test_the_facts_are_encrypted_and_follow_a_schedule_through_a_rotation(tmp_path):
    """S27.3, S22.12: they have the keys of dicts. A program without a key plans the second run."""
    clock, call = FakeQueueClock(), update_all.bind(**{SECRET: Patch(name="Ada")})
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:

        def queue_with(keys):
            return DurableQueue(storage, tasks=FUNCTIONS, clock=clock, encryption=keys)

        first = await queue_with(old).schedule("hourly", call, every=3600)
        await queue_with(None).cancel(first.task_id)
        await queue_with(both).reencrypt()
        async with queue_with(new) as queue:
            await advance(queue, clock, 2 * 3600)
            results = [record.result for record in await queue.get_tasks(type=update_all)]

    assert results == [None, [["name"]], None]
    with closing(sqlite3.connect(tmp_path / "queue.db")) as database:
        assert SECRET not in "".join(database.iterdump())


async def after_migration(migrate):
    """Return the fields that are set in the argument of `update`, once a later version has migrated it."""

    @task(type="update", version=2, migrate=lambda payload, _: migrate(payload["patch"]))
    async def newer(patch: Patch | None = None, changes: Patch | None = None) -> dict[str, str | None]:
        return set_fields(patch or changes)

    storage = MemoryQueueStorage()
    task_id = await DurableQueue(storage, tasks=[update]).enqueue(update.bind(Patch(name="Ada")))
    async with DurableQueue(storage, tasks=[newer]) as queue:
        return await queue.result(task_id)


@pytest.mark.parametrize(
    ("migrate", "expected"),
    [
        (lambda patch: {"patch": patch}, {"name": "Ada"}),
        (lambda patch: {"patch": patch | {"email": "new"}}, {"name": "Ada", "email": "new"}),
        (lambda patch: {"changes": patch}, {"name": "Ada"}),
        (lambda patch: {"changes": Patch(email=patch["name"])}, {"email": "Ada"}),
    ],
    ids=["unchanged", "a field is given a value", "moved", "a new model"],
)
async def test_unset_fields_outlast_migrate(migrate, expected):
    """S16.2, S22.12."""
    assert await after_migration(migrate) == expected


async def test_migrate_may_not_copy_a_model_with_unset_fields_to_another_place():
    """S16.2, S22.12: the task would set the email to None."""
    with pytest.raises(TaskFailedError, match="which class or unset fields the copy has; change the"):
        await after_migration(lambda patch: {"changes": dict(patch)})


@pytest.mark.parametrize("way", ["step", "marker", "marker of a step"])
async def test_a_step_and_a_marker_remember_in_a_later_attempt(way):
    """S22.12."""
    storage, names = MemoryQueueStorage(), iter(["Ada", "a second call"])
    effects = MemoryEffects(storage)

    def load():
        patch = Patch(name=next(names))
        return patch if way == "step" else effects.done(TaskContext.current(), patch)

    @task(retries=1, retry_delay=0)
    async def interrupted() -> Patch:
        context = TaskContext.current()
        patch = load() if way == "marker" else await context.step("load", load)
        if context.attempt == 1:
            raise ConnectionError
        return patch

    async with DurableQueue(storage, tasks=[interrupted]) as queue:
        assert set_fields(await queue.result(await queue.enqueue(interrupted.bind()))) == {"name": "Ada"}


PATCHES = {"none": Patch(), "one": Patch(email=None), "all": Patch(name=None, email=None)}


@pytest.mark.parametrize("second", PATCHES)
@pytest.mark.parametrize("first", PATCHES)
async def test_a_call_that_sets_other_fields_replaces_the_cancelled_one_with_its_key(first, second):
    """S2.3, S22.12: the two have the same text, but only a field that is set is written."""
    queue = DurableQueue(MemoryQueueStorage(), tasks=[update])
    await queue.cancel(await queue.enqueue(update.bind(PATCHES[first]), key="ada"))
    task_id = await queue.enqueue(update.bind(PATCHES[second]), key="ada")
    async with queue:
        record = await queue.wait(task_id)

    assert record.result == (None if first == second else set_fields(PATCHES[second]))


async def test_the_cache_tells_calls_apart_that_set_other_fields():
    """S22.12."""

    @task(cache="arguments")
    async def cached(patch: Patch) -> dict[str, str | None]:
        return set_fields(patch)

    async with DurableQueue(MemoryQueueStorage(), tasks=[cached]) as queue:
        for patch in PATCHES.values():
            assert await queue.result(await queue.enqueue(cached.bind(patch))) == set_fields(patch)


class Key(BaseModel, frozen=True):
    size: int = 0

    def __eq__(self, other):
        return self.size == other.size

    def __hash__(self):
        return self.size


class Packed(BaseModel):
    key: Key

    @field_serializer("key")
    def pack(self, key):
        return key.size

    @field_validator("key", mode="before")
    @classmethod
    def unpack(cls, key):
        return Key(size=key) if isinstance(key, int) else key


class Number(Key, frozen=True):
    @model_serializer
    def pack(self):
        return self.size

    @model_validator(mode="before")
    @classmethod
    def unpack(cls, data):
        return {"size": data} if isinstance(data, int) else data


@pytest.mark.parametrize("declared", [dict[Key, int], Any], ids=str)
async def test_a_key_of_a_dict_remembers(queue, declared):
    """S22.12."""

    @task
    async def echo(value: declared) -> declared:
        return value

    queue.register(echo)
    for key in Key(), Key(size=0):
        [again] = await queue.result(await queue.enqueue(echo.bind({key: 1})))

        assert (type(again), set_fields(again)) == (Key, set_fields(key))


@pytest.mark.parametrize(
    ("declared", "make_value", "path"),
    [(Packed, lambda **fields: Packed(key=Key(**fields)), "$.value.key"), (Number, Number, "$.value")],
)
async def test_a_serializer_that_would_set_an_unset_field_is_refused(queue, declared, make_value, path):
    """S22.12."""

    @task
    async def echo(value: declared) -> declared:
        return value

    queue.register(echo)
    assert await queue.result(await queue.enqueue(echo.bind(make_value(size=0)))) == make_value(size=0)

    with pytest.raises(PayloadError, match="has unset fields that would come back as set") as caught:
        await queue.enqueue(echo.bind(make_value()))
    assert caught.value.path == path


class Reply(BaseModel, Generic[T]):
    body: T


class Signed(Reply[T], Generic[T]):
    signature: str = "ada"


async def test_a_generic_model_that_was_received_can_be_passed_on(queue):
    """S22.16."""

    @task
    async def sign() -> Signed[int]:
        return Signed[int](body=1)

    @task
    async def forward(reply: Reply[int]) -> Reply[int]:
        return reply

    queue.register(sign)
    queue.register(forward)

    assert await queue.result(await queue.enqueue(forward.bind(sign.bind().output))) == Signed[int](body=1)


async def test_a_union_tells_its_members_apart_although_no_field_is_required(queue):

    class ByName(BaseModel):
        name: str = ""

    class ByEmail(BaseModel):
        email: str = ""

    @task
    async def find(by: ByName | ByEmail) -> str:
        return by.email

    queue.register(find)

    assert await queue.result(await queue.enqueue(find.bind(ByEmail(email="a")))) == "a"


async def test_a_future_time_outside_a_model_may_be_past_when_its_task_runs(queue):
    """S22.12."""

    @task
    async def remind(at: FutureDatetime, days: list[FutureDate]) -> FutureDatetime:
        return at + timedelta(days[0].day)

    queue.register(remind)
    call = remind.bind(datetime(2001, 1, 1, tzinfo=UTC), [date(2001, 1, 2)])

    assert await queue.result(await queue.enqueue(call)) == datetime(2001, 1, 3, tzinfo=UTC)
