from tests.core.engine.conftest import clock, flaky, make_queue, programs, storage  # noqa: F401
from tests.core.engine.functions.conftest import _forget  # noqa: F401
