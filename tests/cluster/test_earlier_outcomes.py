"""A cluster may hold the pickled outcome of a call that an earlier release has sent."""

import pickle

from durable_queue._runners.dask.call import unpack_outcome
from durable_queue._runners.remote import RemoteError


def test_an_error_that_names_the_earlier_module_keeps_its_class_and_text():
    data = pickle.dumps(RemoteError(KeyError("missing")), protocol=0)
    earlier = data.replace(b"durable_queue._runners.remote", b"durable_queue._engine.remote")
    assert earlier != data

    value, _ = unpack_outcome(earlier)

    assert repr(value.rebuild().error) == "KeyError('missing')"
