from tests.core.engine.conftest import clock, flaky, make_queue, programs, storage  # noqa: F401
