"""The fixtures of the tests with several processes."""

from tests.core.engine.several_processes.conftest import bench, clock, file, open_queue, storage  # noqa: F401
