"""What users do to the thumbnail window of docs/how-to/desktop-programs.md."""

from contextlib import ExitStack

import pytest
from PIL import Image

from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_linux
from tests.helpers.waiting import until
from tests.integrations.desktop.programs import DEADLINE, Program

pytestmark = needs_linux


class Photos(Program):
    driver = "tests.integrations.desktop.photos_driver"

    def shows(self, **expected):
        until(lambda: self.do("look"), lambda seen: expected.items() <= seen.items())

    def click(self, button):
        # Qt ignores a click on a disabled button, and the status may show the end one refresh before the buttons do.
        until(lambda: self.do("look"), lambda seen: button in seen["buttons"])
        super().click(button)


@pytest.fixture
def start(tmp_path):
    for name in "a.jpg", "b.JPEG", "slow.jpg":
        Image.new("RGB", (512, 256)).save(tmp_path / name)
    with ExitStack() as programs:
        yield lambda folder=".": programs.enter_context(Photos(folder, tmp_path))


@twice_without_warnings("photos_qt.py")
def test_the_job_goes_on_after_a_kill_and_a_close(start, tmp_path):
    photos = start()
    photos.click("Start")
    photos.shows(percent=50)
    photos.kill()

    photos = start()
    photos.shows(status="2 of 3", percent=50, buttons=["Cancel"])
    photos.do("close")
    photos.ends_cleanly()

    photos = start()
    photos.do("release")
    photos.shows(status="Completed", percent=100, buttons=["Start"], opened=["slow.jpg"])
    with Image.open(tmp_path / "small" / "slow.jpg") as image:
        assert image.size == (128, 64)


def test_a_double_click_starts_one_job_and_start_after_cancel_does_the_rest(start):
    photos = start()
    photos.do("click", "Start", "Start")
    photos.shows(percent=50)
    photos.click("Cancel")
    photos.shows(status="Cancelled", buttons=["Start"])

    photos.click("Start")
    photos.shows(percent=50, buttons=["Cancel"])
    photos.do("release")
    photos.shows(status="Completed", percent=100)
    assert photos.do("look")["opened"].count("a.jpg") == 1
    assert photos.do("jobs") == ["cancelled", "completed"]


@pytest.mark.parametrize(("how", "status"), [("close", 0), ("exit", 3)])
def test_a_cancel_just_before_the_end_is_stored(start, how, status):
    photos = start()
    photos.click("Start")
    photos.shows(percent=50)
    photos.send("cancel_and_end", how)
    assert photos.process.wait(DEADLINE) == status, photos.process.stderr.read()

    start().shows(status="Cancelled")


@pytest.mark.long
def test_another_folder_gets_its_own_job(start, tmp_path):
    photos = start()
    photos.click("Start")
    photos.shows(percent=50)
    photos.kill()

    (tmp_path / "other").mkdir()
    Image.new("RGB", (8, 8)).save(tmp_path / "other" / "c.jpg")
    photos = start("other")
    photos.click("Start")
    photos.shows(status="Completed")
    assert (tmp_path / "other" / "small" / "c.jpg").exists()
    photos.kill()

    start().shows(status="2 of 3")


@pytest.mark.long
def test_a_job_behind_that_of_another_folder_says_so(start, tmp_path):
    for number in range(3):
        Image.new("RGB", (8, 8)).save(tmp_path / f"slow{number}.jpg")
    photos = start()
    photos.click("Start")
    photos.shows(status="2 of 6")
    photos.kill()

    (tmp_path / "other").mkdir()
    photos = start("other")
    photos.click("Start")
    photos.shows(status="Waiting for its turn")


def test_a_broken_photo_is_listed_and_stops_nothing(start, tmp_path):
    (tmp_path / "a.jpg").write_text("no photo")
    photos = start()
    photos.click("Start")
    photos.shows(failed=["a.jpg"], buttons=["Cancel"])
    photos.do("release")
    photos.shows(status="Completed", percent=100, failed=["a.jpg"])

    Image.new("RGB", (8, 8)).save(tmp_path / "a.jpg")
    photos.click("Start")
    photos.shows(status="Completed", failed=[])


def test_a_missing_folder_fails_and_an_empty_one_completes(start, tmp_path):
    photos = start("new")
    photos.click("Start")
    photos.shows(status="Failed", failed=["Album"])

    (tmp_path / "new").mkdir()
    photos.click("Start")
    photos.shows(status="Completed", percent=100, failed=[])
