"""A refusal tells the author of an adapter all that is missing, so that one correction is enough."""

import re

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, TaskContext, TaskFailedError, run, task
from durable_queue.storage import Capability, ForwardingStorage


@pytest.fixture
def storage():
    """Each test makes its own."""


METADATA = {"metadata": {"user": "ann"}}


def declaring(names):
    """Return a storage that declares only the capabilities with these names."""

    class Adapter(MemoryQueueStorage):
        capabilities = Capability(sum(Capability[name].value for name in names.split()))

    return Adapter()


def named_in(text):
    return " ".join(sorted(re.findall("|".join(Capability.__members__), str(text))))


@task
async def plain(value: int = 0) -> int:
    return value


@task(cache="arguments")
async def cached() -> int:
    return 1


@task
async def parent() -> int:
    return plain.bind().options(**METADATA).output


@task
async def with_step() -> None:
    await TaskContext.current().step("a", lambda: 1)


@task
def with_step_in_thread() -> None:
    context = TaskContext.current()
    context.call(context.step("a", lambda: 1))


@pytest.mark.parametrize(
    ("declared", "missing"), [("", "ATOMIC CACHE"), ("ATOMIC", "CACHE"), ("CACHE", "ATOMIC")]
)
async def test_a_cached_function(declared, missing):
    """S10.15."""
    with pytest.raises(TypeError, match="has cache=True, and this storage does not declare") as refusal:
        DurableQueue(declaring(declared), tasks=[cached])
    assert named_in(refusal.value) == missing


IN_ORDER = {"group": "g", "in_order": "skip_failed"}
REPLACE = {"deduplication_key": "k", "replace": True}


@pytest.mark.parametrize(
    ("declared", "takes_default", "options", "missing"),
    [
        ("", False, IN_ORDER, "ATOMIC CHILDREN IN_ORDER"),
        ("", False, IN_ORDER | METADATA, "ATOMIC CHILDREN IN_ORDER METADATA"),
        ("ATOMIC IN_ORDER", False, IN_ORDER, "CHILDREN"),
        ("ATOMIC CHILDREN IN_ORDER", False, IN_ORDER | {"in_order": "strict"}, "STRICT_ORDER"),
        ("", False, IN_ORDER | {"in_order": "strict"}, "ATOMIC CHILDREN IN_ORDER STRICT_ORDER"),
        ("", False, REPLACE | METADATA, "ATOMIC METADATA STEPS"),
        ("ATOMIC METADATA", False, REPLACE | METADATA, "STEPS"),
        ("", True, {}, "ATOMIC CHILDREN"),
        ("ATOMIC", True, METADATA, "CHILDREN METADATA"),
        ("", False, METADATA, "METADATA"),
    ],
)
async def test_an_enqueue(make_queue, declared, takes_default, options, missing):
    """S10.15: with the named capabilities, the same call is accepted."""
    call = plain.bind(plain.bind().output_or(0) if takes_default else 0)
    with pytest.raises(NotImplementedError) as refusal:
        await make_queue(storage=declaring(declared), tasks=[plain]).enqueue(call, **options)
    assert named_in(refusal.value) == missing
    await make_queue(storage=declaring(f"{declared} {missing}"), tasks=[plain]).enqueue(call, **options)


@pytest.mark.parametrize(
    ("function", "declared", "missing"),
    [
        (with_step, "", "ATOMIC STEPS"),
        (with_step_in_thread, "", "ATOMIC STEPS"),
        (parent, "", "ATOMIC CHILDREN METADATA"),
    ],
)
async def test_a_task_that_fails_for_it(make_queue, caplog, function, declared, missing):
    """S10.15."""
    queue = make_queue(storage=declaring(declared), tasks=[function, plain])
    await queue.start()
    with pytest.raises(TaskFailedError) as failed:
        await queue.result(await queue.enqueue(function.bind()))

    failure = failed.value.task.last_failure
    assert failure.error_type == "NotImplementedError"
    assert [named_in(text) for text in (failure.error, failed.value, caplog.text)] == [missing] * 3


async def test_a_declared_step_without_its_methods_is_not_blamed_on_the_capability(make_queue, caplog):
    """S10.15."""
    adapter = declaring("ATOMIC STEPS")
    adapter.get_step_names = super(MemoryQueueStorage, adapter).get_step_names
    queue = make_queue(storage=adapter, tasks=[with_step])
    await queue.start()
    with pytest.raises(TaskFailedError) as failed:
        await queue.result(await queue.enqueue(with_step.bind()))
    assert named_in(failed.value) == named_in(caplog.text) == ""


@pytest.mark.parametrize(
    ("declared", "calls", "missing"),
    [
        ("", [cached.bind()], "ATOMIC CACHE METADATA"),
        ("ATOMIC", plain.bind(), "METADATA"),
        ("METADATA CACHE", cached.bind(), "ATOMIC"),
        ("ATOMIC", plain.bind(cached.bind().output_or(0)), "CACHE CHILDREN METADATA"),
        ("METADATA", [plain.bind().output_or(0)], "ATOMIC CHILDREN"),
    ],
)
def test_a_run(declared, calls, missing):
    """S10.15: with the named capabilities, the same run succeeds."""
    with pytest.raises(TypeError, match="run needs a storage with the capabilit") as refusal:
        run(calls, declaring(declared), progress=False)
    assert named_in(refusal.value) == missing
    run(calls, declaring(f"{declared} {missing}"), progress=False)


async def test_declarations_that_do_not_fit_together():
    """S10.15."""
    expected = (
        "Capability.STEPS without Capability.ATOMIC, and Capability.REQUESTS without Capability.ATOMIC|SHARED"
    )
    with pytest.raises(TypeError, match=re.escape(expected)):
        DurableQueue(declaring("STEPS REQUESTS"))


async def test_a_wrapper_may_supply_shared_itself():
    """S10.12."""

    class Declares(ForwardingStorage):
        capabilities = Capability.ATOMIC | Capability.SHARED

    class Supplies(Declares):
        async def changes_elsewhere(self):
            return None

    with pytest.raises(TypeError, match="which MemoryQueueStorage lacks"):
        DurableQueue(Declares(MemoryQueueStorage()))
    async with DurableQueue(Supplies(MemoryQueueStorage()), tasks=[plain]) as queue:
        assert await queue.result(await queue.enqueue(plain.bind(3))) == 3
