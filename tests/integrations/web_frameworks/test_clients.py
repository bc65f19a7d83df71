"""The programs of "Web frameworks", unchanged, under the test clients of their frameworks."""

import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT

FASTAPI = """
from fastapi.testclient import TestClient
from web_fastapi import app

for _ in range(2):
    with TestClient(app) as client:
        task_id = client.post("/reports?pages=1").json()
        print(client.get(f"/reports/{task_id}/events").text)
"""
FLASK = """
from web_flask import app

for _ in range(2):
    with app.test_client() as client:
        task_id = client.post("/reports?pages=1").json
        print(client.get(f"/reports/{task_id}/events").text)
"""
DJANGO = """
import web_django
from django.test import Client
from django.test.utils import setup_test_environment

setup_test_environment()
for client in Client(), Client():
    task_id = client.post("/reports?pages=1").json()
    print(client.get(f"/reports/{task_id}/events").getvalue().decode())
"""
VISITORS = """
import flask
from dataclasses import dataclass
from web_flask import app, queue

@dataclass
class Look:
    task_type = "look"

@queue.handler(Look)
def look(task, context):
    return [flask.has_request_context(), flask.has_app_context()]

app.get("/look")(lambda: queue.wait(queue.enqueue(Look())).result)
print(*(app.test_client().get("/look").json for _ in range(2)))
"""


def output_of(program, folder):
    # In a process of its own: the examples keep a queue and Django's settings in their modules.
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, [ROOT, ROOT / "docs" / "examples"]))}
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=folder, env=env, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout


@pytest.mark.parametrize("program", [FASTAPI, FLASK, DJANGO], ids=["fastapi", "flask", "django"])
@pytest.mark.long_after_first
def test_two_clients_in_turn_each_get_their_report(program, tmp_path):
    assert output_of(program, tmp_path).count('["completed", "1 pages"]') == 2


def test_no_handler_runs_inside_the_request_that_started_the_queue(tmp_path):
    assert output_of(VISITORS, tmp_path) == "[False, False] [False, False]\n"
