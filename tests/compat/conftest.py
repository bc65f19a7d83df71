import pytest

from durable_queue.storage import ForwardingStorage


@pytest.fixture(params=["bare", "forwarded"])
def wrap(request):
    """Leaves a storage as it is, or puts it into a `ForwardingStorage`."""
    return ForwardingStorage if request.param == "forwarded" else lambda storage: storage
