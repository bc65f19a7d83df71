"""A thread that has not looked for a cancel completes its task, but the work behind that task is still called off."""

import asyncio
import threading

import pytest

from durable_queue import TaskContext, task
from durable_queue.testing import MemoryEffects, crash
from tests.core.engine.common import (
    ENDS,
    HOUR,
    POLICIES,
    RUN,
    assert_task,
    atomic_only,
    memory_only,
    run_all,
    statuses,
)
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import DEADLINE, eventually


class Studio:
    """Its upload runs in a thread until `cancel_upload`, and never looks for a request."""

    def __init__(self, make_queue):
        self.published, self.began, self.may_return = [], threading.Event(), threading.Event()
        self.has_caption = asyncio.Event()

        @task
        def upload() -> str:
            self.began.set()
            assert self.may_return.wait(DEADLINE)
            return "video"

        @task
        async def caption() -> str:
            await self.has_caption.wait()
            return "caption"

        @task
        async def publish(what: str) -> None:
            self.published.append(what)

        @task
        async def release() -> list[str]:
            return [upload.bind().output, caption.bind().output]

        @task
        async def join(video: str, text: str) -> list[str]:
            return [video, text]

        self.upload, self.caption, self.publish = upload, caption, publish
        self.release, self.join = release, join
        self.queue = make_queue(tasks=[upload, caption, publish, release, join], max_concurrent_tasks=3)

    async def cancel_upload(self):
        """Cancel the upload while it runs, let it return and then the caption, and wait until the queue rests."""
        await self.queue.start()
        await eventually(self.began.is_set)
        [upload] = await self.queue.get_tasks(type="upload")
        assert await self.queue.cancel(upload.id)
        self.may_return.set()
        assert_task(await self.queue.wait(upload.id), "completed", result="video")
        self.has_caption.set()
        await self.queue.drain()


@pytest.fixture
def studio(make_queue):
    studio = Studio(make_queue)
    yield studio
    studio.may_return.set()


@pytest.mark.parametrize("policy", POLICIES)
async def test_the_dependents_are_settled_as_after_a_cancel(studio, policy):
    """S6.17."""
    queue = studio.queue
    upload = await queue.enqueue(studio.upload.bind())
    near = await queue.enqueue(studio.publish.bind("near"), depends_on=[upload], on_dependency_failure=policy)
    far = await queue.enqueue(studio.publish.bind("far"), depends_on=[near], on_dependency_failure=policy)

    await studio.cancel_upload()

    assert await statuses(queue, [near, far]) == [ENDS[policy]] * 2
    assert studio.published == (["near", "far"] if ENDS[policy] == "completed" else [])


@atomic_only
async def test_a_dependent_that_also_waits_for_another_task_is_cancelled(studio):
    """S6.17."""
    queue = studio.queue
    upload = await queue.enqueue(studio.upload.bind())
    later = await queue.enqueue(studio.publish.bind("teaser"), delay=HOUR)
    both = await queue.enqueue(studio.publish.bind("all"), depends_on=[upload, later])

    await studio.cancel_upload()

    assert await statuses(queue, [upload, later, both]) == ["completed", "pending", "cancelled"]


@atomic_only
async def test_afterwards_it_is_an_ordinary_completed_dependency(studio):
    """S6.17: a retry of its dependent runs, and so does a new dependent."""
    queue = studio.queue
    upload, publish = await queue.enqueue_chain([studio.upload.bind(), studio.publish.bind("retried")])
    await studio.cancel_upload()
    assert (studio.published, await queue.dead_letters()) == ([], [])

    await queue.retry(publish)
    await queue.enqueue(studio.publish.bind("new"), depends_on=[upload])
    await queue.drain()

    assert sorted(studio.published) == ["new", "retried"]


@atomic_only
@pytest.mark.parametrize(
    ("is_parent", "options"),
    [
        (True, {}),
        (True, {"deduplication_key": "k"}),
        (True, {"group": "g", "in_order": True}),
        (False, {}),
        (False, {"deduplication_key": "k"}),
    ],
    ids=str,
)
async def test_a_task_with_a_tree_does_not_go_on_when_the_rest_of_that_has_ended(studio, is_parent, options):
    """S6.17: one with a key or a turn usually waits for its tree, and would then find a completed upload."""
    queue = studio.queue
    if is_parent:
        call = studio.release.bind()
    else:
        call = studio.join.bind(studio.upload.bind().output, studio.caption.bind().output)
    whole = await queue.enqueue(call, **options)
    last = await queue.enqueue(studio.publish.bind("all"), depends_on=[whole])

    await studio.cancel_upload()

    # A parent fails whenever somebody cancels a child that it needs.
    assert await statuses(queue, [whole, last]) == ["failed" if is_parent else "cancelled", "cancelled"]
    assert studio.published == []


@memory_only
async def test_a_recovery_that_finds_the_marked_effect_calls_off_the_dependents(make_queue, storage):
    """S6.17, S17.2."""
    has_marked = asyncio.Event()

    @task
    async def upload() -> str:
        MemoryEffects(storage).done(TaskContext.current(), "video")
        has_marked.set()
        await asyncio.Event().wait()

    @task
    async def publish() -> None: ...

    first = make_queue(tasks=[upload, publish])
    ids = await first.enqueue_chain([upload.bind(), publish.bind(), publish.bind()])
    await first.start()
    await has_marked.wait()
    await first.cancel(ids[0], force=False)
    await crash(first)

    second = make_queue(tasks=[upload, publish])
    await run_all(second)

    assert await statuses(second, ids) == ["completed", "cancelled", "cancelled"]


async def test_a_cleanup_starts_if_its_other_dependency_completes_in_the_same_write(make_queue):
    """S6.17, S4.6."""
    handler = Handler()
    queue = make_queue(work=handler, other=succeed, max_concurrent_tasks=3)
    _, asked, beside = [await queue.enqueue(Work(n)) for n in range(3)]
    dependent = await queue.enqueue(Other(1), depends_on=[asked])
    cleanup = await queue.enqueue(Other(2), depends_on=[dependent, beside], on_dependency_failure=RUN)
    await queue.start()
    await eventually(lambda: handler.starts == 3)
    await queue.cancel(asked, force=False)

    handler.released.set()

    await queue.drain()
    assert (await queue.get_task(cleanup)).status == "completed"


@memory_only
@pytest.mark.parametrize("crashes", [False, True])
async def test_a_sibling_whose_outcome_shares_the_write_is_cancelled_with_the_tree(
    make_queue, storage, crashes
):
    """S6.17: its retry would run beside the next holder of the key."""
    began, released, effects = [], asyncio.Event(), MemoryEffects(storage)

    @task(retries=1, retry_delay=HOUR)
    async def part(n: int) -> None:
        began.append(TaskContext.current().task_id)
        if n == 1 and crashes:
            effects.done(TaskContext.current(), None)
        await released.wait()
        if n == 2:
            raise OSError

    @task
    async def whole() -> list[None]:
        return [part.bind(n).output for n in range(3)]

    queue = make_queue(tasks=[part, whole], max_concurrent_tasks=3)
    parent = await queue.enqueue(whole.bind(), deduplication_key="k")
    await queue.start()
    await eventually(lambda: len(began) == 3)
    await queue.cancel(began[1], force=False)

    if crashes:
        await crash(queue)
        queue = make_queue(tasks=[part, whole], max_concurrent_tasks=3)
        await queue.start()
    released.set()

    await queue.drain()
    assert await statuses(queue, [parent, *began[1:3]]) == ["failed", "completed", "cancelled"]
