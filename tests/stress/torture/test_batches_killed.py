"""A script sends texts to a real server in batches, and is killed. With `-s`, the test prints the server's record."""

import json
import os
import subprocess
import sys
from itertools import chain
from pathlib import Path

import pytest

from tests.stress.torture import embedding_script
from tests.stress.torture.embedding_script import SIZE, SLOTS
from tests.stress.torture.embedding_server import Plan, serving, vector_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="a venv's launcher has another id than its Python"),
]

# If all slots have an open request, the outcomes of all answers are stored. Every second kill waits for that, so no
# task is interrupted three times (S7.18).
PLANS = [Plan(SLOTS, left_open) for fewer in (0, 1, 0, 2, 0) for left_open in (SLOTS, fewer)]


def run_script(server, folder, texts, plan=None):
    """Run the script until the server's plan kills it, or until it prints the right vectors. Return its process id."""
    (folder / "texts.json").write_text(json.dumps(texts))
    server.plan = plan
    with subprocess.Popen(
        [sys.executable, embedding_script.__file__, str(server.server_port)],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])},
        stdout=subprocess.PIPE,
    ) as process:
        try:
            if plan is None:
                printed, _ = process.communicate()
                assert process.returncode == 0
                assert json.loads(printed) == [vector_of(text) for text in texts]
            else:
                while not server.is_time_to_kill(process.pid, within=0.5):
                    assert process.poll() is None, "the script has ended before its kill"
        finally:
            process.kill()
    return process.pid


@pytest.mark.parametrize(("count", "kills"), [(800, 2), pytest.param(5000, 10, marks=pytest.mark.long)])
def test_a_kill_repeats_one_request_a_slot_and_new_texts_need_one_request(tmp_path, count, kills):
    """S35.8, S35.10: SIGKILL while requests are open, and just after answers; then 50 new texts among the old."""
    old = [f"text {number}" for number in range(count)]
    new = [f"new text {number}" for number in range(50)]
    mixed = list(old)
    for number, text in enumerate(new):
        mixed.insert(number * (count // len(new) + 1), text)

    with serving() as server:
        pids = [run_script(server, tmp_path, old, plan) for plan in [*PLANS[:kills], None]]
        pids.append(run_script(server, tmp_path, mixed))

    *runs, last = (server.requests[pid] for pid in pids)
    for number, requests in enumerate(runs, 1):
        sent = list(chain(*requests))
        again = set(sent).intersection(chain(*chain(*runs[number:])))
        repeated = [request for request in requests if again.intersection(request)]
        print(f"run {number}: {len(requests)} requests, {len(repeated)} repeated with {len(again)} texts")
        assert len(repeated) <= SLOTS
        assert len(sent) == len(set(sent))
        assert max(map(len, requests)) <= SIZE
    print(f"{sum(map(len, runs))} requests in all, and {len(last)} for the new texts")
    assert [sorted(request) for request in last] == [sorted(new)]
