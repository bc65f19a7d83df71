"""Each earlier adapter as a function of a folder, which returns a function that opens the store there."""

from functools import partial

from durable_queue import MemoryQueueStorage
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.compat import adapters
from tests.compat.json_file_storage import JsonFileStorage

WRAPPERS = [adapters.Wrapper, adapters.WrapperWithConsumedBy, adapters.DecoratedWrapper]


def server(folder):
    return partial(adapters.ServerStorage, adapters.Server())


def in_file(cls):
    return lambda folder: partial(cls, folder / "queue")


def in_memory(cls):
    return lambda folder: cls


def wrapped(wrapper, store):
    def prepare(folder):
        open_inner = store(folder)
        return lambda: wrapper(open_inner())

    return prepare


WITH_REQUESTS = {
    "server": server,
    "Wrapper-server": wrapped(adapters.Wrapper, server),
    "OverridesApply-flaky": wrapped(
        adapters.subclass(adapters.OverridesApply, FlakyStorage), in_file(SqliteQueueStorage)
    ),
    **{f"{one.__name__}-sqlite": wrapped(one, in_file(SqliteQueueStorage)) for one in WRAPPERS},
    **{
        f"{one.__name__}-sqlite": in_file(adapters.subclass(one, SqliteQueueStorage))
        for one in adapters.OVERRIDING + adapters.OWN_NAMES
    },
}
WITH_STEPS = {
    **WITH_REQUESTS,
    **{f"{one.__name__}-memory": wrapped(one, in_memory(MemoryQueueStorage)) for one in WRAPPERS},
    **{
        f"{one.__name__}-memory": in_memory(adapters.subclass(one, MemoryQueueStorage))
        for one in adapters.OVERRIDING + adapters.OWN_NAMES
    },
}
ALL = {
    **WITH_STEPS,
    "json": in_file(JsonFileStorage),
    "Wrapper-json": wrapped(adapters.Wrapper, in_file(JsonFileStorage)),
    **{
        f"{one.__name__}-json": in_file(adapters.subclass(one, JsonFileStorage)) for one in adapters.OWN_NAMES
    },
}
