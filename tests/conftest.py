"""What every test may count on, however the suite was started."""

import signal

import pytest


@pytest.fixture(scope="session", autouse=True)
def signals() -> None:
    """In the background of a shell a suite is told to ignore some signals, and so would be the processes it starts."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    hang_up = getattr(signal, "SIGHUP", None)
    if hang_up is not None and signal.getsignal(hang_up) is signal.SIG_IGN:
        # Still ignored here, but not inherited.
        signal.signal(hang_up, lambda number, frame: None)


@pytest.fixture(autouse=True)
def patient_questions(monkeypatch):
    """Give a consumer more than a second for an answer, which a loaded machine may take."""
    monkeypatch.setattr("durable_queue._engine.dispatch.QUESTION_SECONDS", 4.0)
