"""The list says why nothing runs although a process has the file."""

import threading
from datetime import timedelta

from tests.command.operate.support import store, task
from tests.support import Other
from tests.waiting import until

REFRESH = {"X-Refresh": "1"}


def test_an_outage_and_a_stopped_queue_are_shown(queue, file, mount, web, request):
    began, released = threading.Event(), threading.Event()
    request.addfinalizer(released.set)
    store(task("a", "running", hand_off_reference=f"dask:{'0' * 16}:"), path=file)
    queue.register(Other, lambda task, context: (began.set(), released.wait()))
    queue.start()
    outside = web(str(file), "--read-only")
    assert "no DaskRunner" in mount(queue).get(headers=REFRESH).text
    until(lambda: "no DaskRunner" in outside.get(headers=REFRESH).text)

    queue.enqueue(Other())
    began.wait()
    queue.stop(grace=timedelta(0))
    until(lambda: "keeps the lock" in outside.get(headers=REFRESH).text)
