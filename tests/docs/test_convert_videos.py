"""The example that converts videos, with the real ffmpeg."""

import runpy
import subprocess
import sys

import pytest

from durable_queue.testing import make_context
from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings
from tests.stress.torture.programs import count_frames

pytestmark = pytest.mark.integration
EXAMPLE = ROOT / "docs" / "examples" / "convert_videos.py"


@pytest.fixture
def video(tmp_path):
    source = ["-f", "lavfi", "-i", "testsrc=duration=2:size=64x48:rate=10"]
    subprocess.run(["ffmpeg", "-v", "error", *source, tmp_path / "holiday.avi"], check=True)
    return tmp_path / "holiday.avi"


@twice_without_warnings("convert_videos.py")
def test_a_video_is_converted_once(video):
    target, times = video.parent / "mp4" / "holiday.avi.mp4", set()
    for _ in range(2):
        printed = subprocess.check_output([sys.executable, EXAMPLE, "."], cwd=video.parent, text=True)
        assert printed == f"{target}\n"
        times.add(target.stat().st_mtime_ns)

    assert (count_frames(target), len(times)) == (20, 1)


def test_the_progress_comes_from_the_output_of_ffmpeg(video):
    with make_context() as context:
        runpy.run_path(str(EXAMPLE))["convert"](video, video.with_suffix(".mp4"))

    assert context.progress[-1].fraction > 0.5
