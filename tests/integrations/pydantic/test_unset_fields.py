"""A model remembers which of its fields were set, and constraints are left to models."""

import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from typing import ClassVar, Generic, TypeVar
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

from durable_queue import DurableQueue, FakeQueueClock, MemoryQueueStorage, TaskContext, task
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


async def test_a_subclass_remembers_when_it_is_passed_on(queue):
    """S22.12, S22.15, S22.16: a model may have task methods too."""

    class Dated(Patch):
        day: date | None = None

        @task
        async def later(self) -> Patch: ...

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


@pytest.mark.parametrize(
    ("migrate", "expected", "warnings"),
    [
        (lambda payload, _: payload, {"name": "Ada"}, 0),
        (
            lambda payload, _: {"patch": payload["patch"] | {"email": "new"}},
            {"name": "Ada", "email": "new"},
            0,
        ),
        (lambda payload, _: {"changes": payload["patch"]}, {"name": "Ada", "email": None}, 1),
    ],
    ids=["unchanged", "a field is given a value", "moved"],
)
async def test_unset_fields_outlast_migrate_or_the_log_warns(caplog, migrate, expected, warnings):
    """S16.2, S22.12."""

    @task(type="update", version=2, migrate=migrate)
    async def newer(patch: Patch | None = None, changes: Patch | None = None) -> dict[str, str | None]:
        return set_fields(patch or changes)

    storage = MemoryQueueStorage()
    task_id = await DurableQueue(storage, tasks=[update]).enqueue(update.bind(Patch(name="Ada")))
    async with DurableQueue(storage, tasks=[newer]) as queue:
        assert await queue.result(task_id) == expected
    assert caplog.text.count("migrate of 'update' has moved") == warnings


async def test_a_marker_does_not_remember_and_says_so(caplog):
    """S22.12."""
    storage = MemoryQueueStorage()

    @task
    async def mark() -> Patch:
        return MemoryEffects(storage).done(TaskContext.current(), Patch(name="Ada"))

    async with DurableQueue(storage, tasks=[mark]) as queue:
        await queue.result(await queue.enqueue(mark.bind()))
    assert "an effect marker of 'mark' does not keep which fields" in caplog.text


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


@pytest.mark.parametrize(
    ("declared", "make_value", "said"),
    [
        (dict[Key, int], lambda **fields: {Key(**fields): 1}, "Key is stored without its unset fields"),
        (
            Packed,
            lambda **fields: Packed(key=Key(**fields)),
            "Key is stored without its unset fields",
        ),
        (Number, Number, "Number is stored without its unset fields"),
    ],
)
async def test_the_log_warns_where_unset_fields_cannot_be_kept(queue, caplog, declared, make_value, said):
    """S22.12."""

    @task
    async def take(value: declared) -> None: ...

    queue.register(take)
    await queue.enqueue(take.bind(make_value(size=0)))
    assert caplog.messages == []

    await queue.enqueue(take.bind(make_value()))
    [warning] = caplog.messages
    assert said in warning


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


async def test_the_members_that_a_union_only_tries_give_no_warning(queue, caplog):

    class ByName(BaseModel):
        name: str = ""

    class ByEmail(BaseModel):
        email: str = ""

    @task
    async def find(by: ByName | ByEmail) -> str:
        return by.email

    queue.register(find)

    assert await queue.result(await queue.enqueue(find.bind(ByEmail(email="a")))) == "a"
    assert caplog.messages == []


async def test_a_future_time_outside_a_model_may_be_past_when_its_task_runs(queue):
    """S22.12."""

    @task
    async def remind(at: FutureDatetime, days: list[FutureDate]) -> FutureDatetime:
        return at + timedelta(days[0].day)

    queue.register(remind)
    call = remind.bind(datetime(2001, 1, 1, tzinfo=UTC), [date(2001, 1, 2)])

    assert await queue.result(await queue.enqueue(call)) == datetime(2001, 1, 3, tzinfo=UTC)
