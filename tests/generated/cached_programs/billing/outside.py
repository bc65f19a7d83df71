"""The bank and the mail server of a generated script. They write the ledger, lose answers, and stop the script.

The orders for a run are in the environment, where a pool process finds them too.
"""

import json
import logging
import os
import signal
import sys
import threading
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from durable_queue import TaskContext, TaskFailedError, run
from durable_queue.encryption import Keys
from tests.generated.cached_programs.probe import KILLED, ORDERS, STORAGE
from tests.helpers.unseen import unseen

LEDGER = "ledger"
EXPLICIT = "explicit"
"""The start of each idempotency key that a script gives itself."""

_lock = threading.RLock()
_has_noticed_ctrl_c = threading.Event()


class Entry(NamedTuple):
    """A line of the ledger.

    Attributes:
        event: "began", "stepped", "returned", "failure", "kill" or "Ctrl+C".
        who: the account or the address.
        values: those of its other arguments, without their names, as a text.
        by: the value of `cache_by` and the version, as a text; None if the call has no such value.
        key: the idempotency key or the step's key that the call sends.
        explicit: the idempotency key, if the script has given it.
    """

    event: str
    function: str
    who: str
    values: str
    by: str | None
    key: str
    explicit: str | None
    task_id: str


class LostAnswerError(Exception):
    pass


def read_ledger(folder):
    return [Entry(*json.loads(line)) for line in (folder / LEDGER).read_text().splitlines()]


def _orders():
    return json.loads(os.environ[ORDERS])


def _write(entry, event):
    with _lock, Path(LEDGER).open("a") as file:
        file.write(json.dumps(entry._replace(event=event)) + "\n")


def _serve(function, who, values=(), *, by=None, in_step=False):
    """Take a request from the current task, and return its key as the receipt."""
    context = TaskContext.current()
    key = context.step_key("request") if in_step else context.idempotency_key
    explicit = context.idempotency_key if context.idempotency_key.startswith(EXPLICIT) else None
    entry = Entry("", function, who, repr(values), by and repr(by), key, explicit, context.task_id)
    _write(entry, "began")
    if in_step:
        context.call(context.step("request", _answer, entry))
        _write(entry, "stepped")
        _lose_answer(entry, share=0.2)
    else:
        _answer(entry)
    _write(entry, "returned")
    return key


def _answer(entry):
    _stop_if_due(entry)
    _lose_answer(entry, share=1)


def _lose_answer(entry, *, share):
    orders = _orders()
    # Of two equal calls, one may get its answer and the other not.
    earlier = sum(one[1:4] == entry[1:4] for one in _entries())
    chance = Random(f"{orders['seed']} {entry[1:4]} {earlier}")
    if chance.random() < share * orders["losses"].get(entry.function, 0):
        _write(entry, "failure")
        raise LostAnswerError


def _entries():
    with _lock:
        return read_ledger(Path())


def _stop_if_due(entry):
    if not (stop := _orders()["stop"]) or entry.function in stop["spares"]:
        return
    with _lock:
        events = [one.event for one in _entries()]
        if events.count("began") <= stop["after"] or stop["kind"] in events:
            return
        _write(entry, stop["kind"])
        if stop["kind"] == "kill":
            os._exit(KILLED)
    os.kill(os.getpid(), signal.SIGINT)
    # So this call ends after Ctrl+C. Asking the context instead would make a return of None unfinished (S5.10).
    assert _has_noticed_ctrl_c.wait(60), "the run has not said that it waits for its tasks"


def _main(call):
    """Run a script; print how that has ended, and with what."""
    orders, write = _orders(), sys.stderr.write

    def watch(text):
        if "Ctrl+C" in text:
            _has_noticed_ctrl_c.set()
        return write(text)

    if orders["stop"]:
        # A shell starts a background job with this signal ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    options = {
        "fresh": orders["fresh"],
        "accept_changes": orders["accept_changes"],
        "progress": False,
        "max_concurrent_tasks": orders["slots"],
        "max_interruptions": None,
        "encryption": Keys(orders["keys"]) if orders["keys"] else None,
    }
    try:
        with (
            patch.object(sys.stderr, "write", watch),
            patch.multiple(
                logging.getLogger("durable_queue"), handlers=[logging.NullHandler()], propagate=False
            ),
        ):
            answer = "returned", run(call, STORAGE, **options)
    except TaskFailedError as error:
        answer = "failure", str(error)
    except KeyboardInterrupt:
        if not orders["stop"]:
            raise
        answer = "Ctrl+C", None
    except Exception as error:  # noqa: BLE001 - the story reports it
        answer = type(error).__name__, str(error)
    print(json.dumps(answer))


outside = unseen(SimpleNamespace(serve=_serve, main=_main))
