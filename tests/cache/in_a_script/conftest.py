from tests.script.conftest import _forget, edited, store  # noqa: F401
