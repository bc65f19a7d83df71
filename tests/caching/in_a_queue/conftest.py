from tests.engine.conftest import clock, flaky, make_queue, programs, storage  # noqa: F401
from tests.engine.functions.conftest import _forget  # noqa: F401
