"""A running desktop example, as its user sees it."""

import json
import os
import select
import subprocess
import sys

from tests.docs.pages import ROOT
from tests.helpers.waiting import until

DEADLINE = 40


class Program:
    driver = "tests.integrations.desktop.driver"

    def __init__(self, toolkit, folder, *urls, **environment):
        path = os.pathsep.join([str(ROOT), str(ROOT / "docs" / "examples"), os.environ.get("PYTHONPATH", "")])
        environment |= {"PYTHONPATH": path, "QT_QPA_PLATFORM": "offscreen", "no_proxy": "*"}
        self.process = subprocess.Popen(
            [sys.executable, "-m", self.driver, toolkit, *urls],
            cwd=folder,
            env=os.environ | environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self.process.kill()
        print(self.process.communicate()[1], end="", file=sys.stderr)

    def send(self, *command):
        """Call a method of the driver, and do not wait for it."""
        print(json.dumps(command), file=self.process.stdin, flush=True)

    def do(self, *command):
        """Call a method of the driver and return its result."""
        self.send(*command)
        assert select.select([self.process.stdout], [], [], DEADLINE)[0], "the window does not respond"
        line = self.process.stdout.readline()
        assert line, "the program has ended"
        return json.loads(line)

    def rows(self):
        """Return status and details by the last part of the address; nothing while the window is hidden."""
        seen = self.do("look")
        return {url.rpartition("/")[2]: " ".join(rest) for url, *rest in seen["rows"] if seen["visible"]}

    def shows(self, **texts):
        """Wait until these rows begin with these texts."""
        until(self.rows, lambda rows: all(rows.get(name, "").startswith(texts[name]) for name in texts))

    def says(self, text):
        """Wait until a visible notice contains the text."""
        until(lambda: self.do("look"), lambda seen: seen["visible"] and text in seen["notice"])

    def click(self, button, row=None):
        if row:
            self.do("select", list(self.rows()).index(row))
        self.do("click", button)

    def add(self, url):
        self.do("type", url)
        self.click("Add")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def ends_cleanly(self):
        status = self.process.wait(DEADLINE)
        errors = self.process.stderr.read()
        assert status == 0, errors
        assert not any(word in errors for word in ("Traceback", "Warning:", "was destroyed")), errors
