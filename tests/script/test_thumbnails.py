"""The thumbnail tool of the guide, as real processes, through all that happens to a tool between two runs."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import WITNESS, python_path, twice_without_warnings
from tests.helpers.waiting import until
from tests.script.edited import ADVICE

pytestmark = [pytest.mark.integration, pytest.mark.slow]

Image = pytest.importorskip("PIL.Image")  # `make test` collects this file, and has no Pillow

TOOL = ROOT / "docs" / "examples" / "thumbnails.py"
SLOTS = 4
NAMES = [f"{number}.jpg" for number in range(10)]

# Python imports this before the tool. It notes each call in a file of its own, and holds a call for as long as its
# photo has a file in "held". Python imports only one such file, so this one runs the witness of warnings.
SPY = f"""
import time, uuid
from pathlib import Path
exec(Path({str(WITNESS)!r}).read_text(), dict())
from PIL import Image

def spy(photo, open=Image.open):
    Path("calls", uuid.uuid4().hex + "-" + photo.name).touch()
    while Path("held", photo.name).exists():
        time.sleep(0.01)
    return open(photo)

Image.open = spy
"""


class Desk:
    """A working directory with a copy of the tool."""

    def __init__(self, path):
        self.path = path
        self.width = 128
        self.tool = Path(shutil.copy(TOOL, path))
        for folder in ("spy", "calls", "held"):
            (path / folder).mkdir()
        (path / "spy" / "sitecustomize.py").write_text(SPY, "utf-8")

    def paint(self, name, color, folder="photos", height=200):
        (self.path / folder).mkdir(exist_ok=True)
        Image.new("L", (400, height), color).save(self.path / folder / name)

    def calls(self):
        return sorted(file.name.partition("-")[2] for file in (self.path / "calls").iterdir())

    @contextmanager
    def started(self, folder="photos"):
        for file in (self.path / "calls").iterdir():
            file.unlink()
        with subprocess.Popen(
            [sys.executable, self.tool, folder],
            cwd=self.path,
            env={**os.environ, "PYTHONPATH": python_path(self.path / "spy")},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def stuck_after(self, done):
        """Start the tool, and wait until the outcomes of `done` photos are stored and every slot is held."""
        for name in NAMES[done:]:
            (self.path / "held" / name).touch()
        with self.started() as process:
            # A slot gets its next task in the write that stores the outcome of its last one.
            until(self.calls, lambda calls: calls == NAMES[: done + SLOTS] or process.poll() is not None)
            assert process.poll() is None, process.communicate()
            yield process

    def release(self):
        for file in (self.path / "held").iterdir():
            file.unlink()

    def run(self, folder="photos", says=""):
        """Run the tool, check its list and each thumbnail, and return the photos that it has opened."""
        with self.started(folder) as process:
            printed, errors = process.communicate()
        assert (process.returncode, errors) == (0, says)
        photos = sorted((self.path / folder).glob("*.jpg"))
        assert printed.splitlines() == [str(Path(folder, "small", photo.name)) for photo in photos]
        for photo in photos:
            with Image.open(photo) as large, Image.open(photo.parent / "small" / photo.name) as small:
                assert small.size == (self.width, self.width * large.height // large.width)
                assert small.getpixel((0, 0)) == pytest.approx(large.getpixel((0, 0)), abs=2)
        return self.calls()


@pytest.fixture
def desk(tmp_path):
    desk = Desk(tmp_path)
    for number, name in enumerate(NAMES):
        desk.paint(name, 20 * number)
    return desk


def test_the_tool_has_under_twenty_lines():
    assert len([line for line in TOOL.read_text("utf-8").splitlines() if line]) < 20


def test_after_a_kill_only_the_unfinished_photos_are_opened(desk):
    """S29.7, S30.4: a photo that was added meanwhile is seen too."""
    with desk.stuck_after(3) as process:
        process.kill()
    desk.release()
    desk.paint("added.jpg", 250)

    assert desk.run() == [*NAMES[3:], "added.jpg"]


@pytest.mark.skipif(sys.platform == "win32", reason="Ctrl+C cannot be sent to one process")
def test_ctrl_c_finishes_the_running_photos_and_the_next_run_does_the_rest(desk):
    """S30.8."""
    with desk.stuck_after(3) as process:
        process.send_signal(signal.SIGINT)
        assert process.stderr.readline().startswith(f"Waiting for {SLOTS} running tasks.")
        desk.release()
        assert process.wait() == -signal.SIGINT

    assert desk.calls() == NAMES[: 3 + SLOTS]
    assert desk.run() == NAMES[3 + SLOTS :]


def test_a_corrupt_photo_fails_alone_until_it_is_fixed(desk):
    """S29.7, S30.6."""
    (desk.path / "photos" / "1.jpg").write_text("not a picture")
    for opened in (NAMES, ["1.jpg"]):
        with desk.started() as process:
            printed, errors = process.communicate()
        assert (process.returncode, printed) == (1, "")
        assert "UnidentifiedImageError" in errors
        assert "1 of 10 tasks failed:\n  1 call of thumbnail with" in errors
        assert f"    thumbnail({Path('photos', '1.jpg')}," in errors
        assert desk.calls() == opened

    desk.paint("1.jpg", 250)
    assert desk.run() == ["1.jpg"]


@twice_without_warnings("thumbnails.py")
@pytest.mark.long
def test_each_change_makes_only_the_thumbnails_that_it_concerns(desk):
    """S29.2, S29.3, S29.5, S30.2."""
    assert desk.run() == NAMES

    desk.paint("added.jpg", 250)
    assert desk.run() == ["added.jpg"]

    desk.paint("2.jpg", 250, height=100)
    changed = "thumbnail runs again where a file has changed, beginning with {}.\n".format
    assert desk.run(says=changed(Path("photos", "2.jpg"))) == ["2.jpg"]

    (desk.path / "photos" / "added.jpg").unlink()
    assert desk.run() == []

    (desk.path / "photos" / "small" / "4.jpg").unlink()
    assert desk.run(says=changed(Path("photos", "small", "4.jpg"))) == ["4.jpg"]

    desk.paint("0.jpg", 250, folder="others")
    assert desk.run("others") == ["0.jpg"]
    assert desk.run() == []

    desk.tool.write_text(TOOL.read_text("utf-8").replace("(128, 128)", "(64, 64)"), "utf-8")
    desk.width = 64
    line = f"thumbnail runs again, because SIZE has changed.{ADVICE}\n"
    assert desk.run(says=line) == NAMES
