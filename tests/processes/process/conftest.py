from tests.core.engine.conftest import clock, flaky, make_queue, queue, storage  # noqa: F401
