from tests.queue.conftest import clock, flaky, make_queue, programs, storage  # noqa: F401
