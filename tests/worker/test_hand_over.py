"""An add or a stop at each moment of a worker's restart or end, in one process and without timing.

A launched worker reports at once, as if its process had begun, and does its work after its predecessor has returned.
"""

import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from types import SimpleNamespace

import attrs
import pytest

from durable_queue import BlockingQueue, StoredTask, TaskStatus
from durable_queue._worker import background as _background
from durable_queue._worker import launcher as _launcher
from durable_queue._worker import outdated as _outdated_worker
from durable_queue._worker import restart as _restart
from durable_queue._worker.background import BackgroundWorker
from durable_queue._worker.command import WorkerCommand
from durable_queue._worker.launcher import Launch
from durable_queue._worker.loaded_files import LoadedFiles
from durable_queue._worker.outdated import Found, OutdatedWorker
from durable_queue._worker.state import WorkerState
from durable_queue.clock import SystemQueueClock
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.consumer_lock import _NOTE_AT, FileConsumerLock
from tests.helpers.support import Work
from tests.helpers.waiting import DEADLINE

pytestmark = pytest.mark.slow

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


class Story:
    """One tool. Its version is the size of its file, and the task ``Work(n)`` was added under version n."""

    def __init__(self, folder, patch, pool, *, starts=True):
        folder.mkdir()
        self.file, self.program = folder / "queue.db", folder / "tool"
        self.countdown, self.action = -1, None
        self.runs, self.calls, self.launched = [], [], []
        self._pool, self._patch, self._starts = pool, patch, starts
        self._caller = threading.local()
        self._worker_thread, self._is_working = None, False
        self.edit()
        self.tool = self._queue(SqliteQueueStorage(self.file, synchronous="NORMAL"))
        patch.setattr(WorkerCommand, "start", lambda command, variables, output: self._launch(command))
        for name in ("turn", "_read", "_write", "stop_after"):
            patch.setattr(WorkerState, name, self._counted(ORIGINALS[name]))
        # A caller that has come this far can do no more until the worker goes on.
        patch.setattr(Launch, "_pause", self._settling(ORIGINALS["_pause"]))
        patch.setattr(WorkerState, "request_stop", self._settling(ORIGINALS["request_stop"]))
        # All workers of a story share this process, which never exits.
        for module in (_launcher, _outdated_worker):
            patch.setattr(module, "is_alive", lambda pid: self._is_working)

    def edit(self):
        with self.program.open("a") as file:
            file.write(".")

    @property
    def version(self):
        return self.program.stat().st_size

    def add(self):
        self.tool.enqueue(Work(self.version))
        self._begin(self.tool.ensure_worker, [self.program])

    def stop(self):
        self._begin(self.tool.stop_worker)

    def work(self, on_first_task):
        """Be the workers that have been launched, one after the other."""
        story = self

        class Counted(SqliteQueueStorage):
            _open_connection = story._counted(SqliteQueueStorage._open_connection)

        while self.launched:
            duty, version = self.launched.pop(0)

            async def handler(task, context, version=version):
                self.runs.append((task.n, version))
                if len(self.runs) == 1:
                    self._worker_thread = threading.current_thread()
                    on_first_task()

            self._patch.setattr(_background, "background_worker", lambda database, duty=duty: duty)
            with self._queue(Counted(self.file, synchronous="NORMAL"), handler) as queue:
                self._is_working = True
                queue.work_until_done()
            self.countdown, self._is_working = -1, False
            for call in self.calls:
                call.result(DEADLINE)

    def _queue(self, storage, handler=print):
        queue = BlockingQueue(storage, start=False)
        queue.register(Work, handler)
        return queue

    def _launch(self, command):
        self._count()
        if not self._starts and self.runs and threading.current_thread() is self._worker_thread:
            return SimpleNamespace(returncode=1)
        duty = BackgroundWorker(command._replace(launched_at=SystemQueueClock().now().timestamp()))
        self.launched.append((duty, self.version))
        self._pool.submit(duty.report).result()
        return SimpleNamespace(returncode=0 if duty.has_ended else None)

    def _begin(self, method, *arguments):
        has_settled = threading.Event()

        def run():
            # Each call has its own event, because an earlier call may still be polling.
            self._caller.has_settled = has_settled
            return method(*arguments)

        self.calls.append(call := self._pool.submit(run))
        call.add_done_callback(lambda _: has_settled.set())
        assert has_settled.wait(DEADLINE)

    def _settling(self, method):
        def settling(*arguments):
            answer = method(*arguments)
            self._caller.has_settled.set()
            return answer

        return settling

    def _counted(self, method):
        def counted(*arguments):
            self._count()
            return method(*arguments)

        return counted

    def _count(self):
        if threading.current_thread() is self._worker_thread:
            self.countdown -= 1
            if self.countdown == 0:
                self.action()


ORIGINALS = {**vars(WorkerState), **vars(Launch)}


@pytest.fixture
def make_story(tmp_path, monkeypatch):
    for name in ("REST_SECONDS", "LOCK_POLL_SECONDS"):
        monkeypatch.setattr(_restart, name, 0.002)
    monkeypatch.setattr("durable_queue._worker.launcher._SUCCESSOR_SECONDS", 0)
    monkeypatch.setattr("durable_queue._worker.launcher._POLL_SECONDS", 0.002)
    monkeypatch.setattr("durable_queue._worker.launcher.PATIENCE", DEADLINE)
    monkeypatch.setattr(LoadedFiles, "_files_of_new_modules", lambda self, reports: [])
    stories = []

    def make(**options):
        stories.append(Story(tmp_path / str(len(stories)), monkeypatch, pool, **options))
        return stories[-1]

    with ThreadPoolExecutor() as pool:
        yield make
    for story in stories:
        story.tool.close()


def each_moment(make_story, act, **options):
    """Yield a finished story for each operation of a restart, in which `act` came before that operation."""
    for moment in itertools.count(1):
        story = make_story(**options)

        def upgrade(story=story, moment=moment):
            story.edit()
            story.tool.enqueue(Work(story.version))
            story.action, story.countdown = lambda: act(story), moment

        story.add()
        story.work(upgrade)
        if len(story.calls) == 1:
            assert moment > 15
            return
        yield story
        story.tool.close()


def edit_and_add(story):
    story.edit()
    story.add()


def stop_and_add(story):
    story.stop()
    story.add()


@pytest.mark.parametrize("act", [Story.add, edit_and_add, stop_and_add])
def test_an_add_is_not_stranded_repeated_or_run_by_old_code(make_story, act):
    """S13.20, S13.21, S13.22."""
    for story in each_moment(make_story, act):
        assert (len(story.runs), story.tool.counts()["completed"]) == (3, 3)
        assert all(added <= ran for added, ran in story.runs)


def test_an_add_is_not_stranded_if_the_restart_fails(make_story):
    """S13.20, S13.21."""
    for story in each_moment(make_story, Story.add, starts=False):
        assert (len(story.runs), story.tool.counts()["completed"]) == (3, 3)
        assert all(added <= ran for added, ran in story.runs)


@pytest.mark.parametrize(
    ("fields", "is_newer"),
    [
        ({}, True),
        ({"created_at": LONG_AGO}, False),
        ({"created_at": LONG_AGO, "is_replacing": True}, True),
        ({"created_at": LONG_AGO, "updated_at": LONG_AGO, "is_replacing": True}, False),
        ({"created_at": LONG_AGO, "attempts_reset": True, "started_at": LONG_AGO}, True),
        ({"created_at": LONG_AGO, "attempts_reset": True, "status": TaskStatus.RETRY_SCHEDULED}, False),
        ({"created_at": LONG_AGO, "attempts_reset": True, "attempts": 1}, False),
        ({"attempts": 1, "status": TaskStatus.RETRY_SCHEDULED}, False),
        ({"parent_id": "parent"}, False),
        ({"parent_id": "parent", "is_replacing": True}, True),
    ],
    ids=[
        "enqueued",
        "older",
        "replaced",
        "replaced earlier",
        "retried by a caller",
        "postponed",
        "interrupted",
        "retry of a scheduled run",
        "child",
        "replaced child",
    ],
)
def test_which_tasks_are_newer(make_story, fields, is_newer):
    """S13.21."""
    story = make_story()
    story.add()
    [(duty, _)] = story.launched
    now = SystemQueueClock().now()
    task = StoredTask(**{"id": "1", "type": "work", "created_at": now, "updated_at": now} | fields)
    assert duty.is_newer(task) == is_newer


def test_a_worker_that_could_not_restart_promises_nothing(make_story):
    """S13.20: a caller that waits for a report would leave its task to that worker."""
    story = make_story()
    story.add()
    [(duty, _)] = story.launched
    reports = WorkerState(story.file).reports()
    duty.note_failed_restart()
    duty.report()
    assert WorkerState(story.file).reports() == reports


def test_a_caller_dismisses_a_worker_that_is_between_its_failed_restart_and_the_lock(tmp_path):
    """S13.27: this process stands for the worker, which has neither the turn nor the consumer lock."""
    (file := tmp_path / "queue.db").touch()
    duty = BackgroundWorker(WorkerCommand(words=[sys.executable], database=str(file), folder=str(tmp_path)))
    duty.note_lock()
    duty.note_failed_restart()
    assert OutdatedWorker(file, lambda: None, list).follow(bool) is Found.DISMISSED
    assert duty.has_ended


def test_a_hand_off_does_not_hold_up_a_restart(tmp_path):
    """S13.27."""
    running = StoredTask(id="1", type="work", created_at=LONG_AGO, status=TaskStatus.RUNNING)
    handed_off = attrs.evolve(running, id="2", hand_off_reference="outside")
    worker = OutdatedWorker(tmp_path / "queue.db", lambda: None, lambda: [running, handed_off])
    assert worker.busy_for(10) == [running]


def test_no_task_begins_after_a_stop(make_story):
    """S13.22."""

    def stop(story):
        story.had_successor = bool(story.launched)
        story.stop()

    for story in each_moment(make_story, stop):
        assert story.runs == [(1, 1)]
        # The successor of these stories does not take the lock, so it is not seen once the old worker has let go.
        assert story.calls[-1].result() or story.had_successor


def test_an_outdated_worker_stays_outdated_through_a_stop_of_its_queue(make_story):
    """S13.21: the veto of one start ends with that start."""
    story = make_story()
    story.add()
    [(duty, _)] = story.launched
    story.edit()
    assert [duty.must_leave() for _ in range(2)] == [True, True]


def test_a_worker_that_is_not_outdated_sees_a_stop_before_its_next_claim(make_story, monkeypatch):
    """S13.22: also between two looks for requests."""
    monkeypatch.setattr(_background, "_STOP_POLL_SECONDS", DEADLINE)
    story = make_story()
    story.tool.enqueue(Work(1))
    story.add()
    story.calls[-1].result(DEADLINE)
    story.work(story.stop)
    assert story.runs == [(1, 1)]


@pytest.fixture(params=range(1, 9), ids="read {}".format)
def story_with_leaving_worker(request, make_story, monkeypatch):
    """A story with one task, whose worker does nothing but hold the consumer lock and release it.

    The worker erases its note just after the nth read of that note. The first four reads are those of `ensure_worker`
    or the first looks of `stop_worker`. The others are those of a loop that waits for the lock.
    """
    story = make_story()
    story.add()
    story.calls.pop().result(DEADLINE)
    duty, _ = story.launched.pop()
    story.lock = FileConsumerLock(str(story.file))
    with duty.on_duty():
        story.lock.acquire()
    load_note, reads = FileConsumerLock._load_note, itertools.count(1)

    def load_and_leave(lock):
        note, read = load_note(lock), next(reads)
        if read == request.param:
            os.truncate(f"{story.file}.lock", _NOTE_AT)
        # One look takes up to two reads. A caller that does not look again must find the lock still held.
        elif read == request.param + 3:
            story.lock.release()
        return note

    monkeypatch.setattr(FileConsumerLock, "_load_note", load_and_leave)
    yield story
    story.lock.release()


def test_an_add_is_not_left_to_a_dismissed_worker_that_is_releasing_the_lock(story_with_leaving_worker):
    """S13.20, S13.22."""
    story = story_with_leaving_worker
    ORIGINALS["request_stop"](WorkerState(story.file), None)
    story.add()
    story.work(lambda: None)
    assert story.tool.counts()["completed"] == 2


def test_a_stop_waits_for_a_worker_that_is_releasing_the_lock(story_with_leaving_worker):
    """S13.22."""
    story = story_with_leaving_worker
    story.stop()
    story.calls[-1].result(DEADLINE)
    assert not story.lock.is_held
