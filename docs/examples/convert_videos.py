"""Converts each video in a folder to MP4 with ffmpeg: python convert_videos.py FOLDER."""

import sys
from pathlib import Path
from subprocess import PIPE

from durable_queue import TaskContext, run, task


def seconds_of(video: Path) -> float:
    command = ["ffprobe", "-v", "error", "-show_entries", "format=duration", "-of", "csv=p=0", video]
    with TaskContext.current().popen(command, stdout=PIPE) as ffprobe:
        answer, _ = ffprobe.communicate()
    return float(answer)


@task(cache=True)
def convert(video: Path, target: Path) -> Path:
    context, seconds = TaskContext.current(), seconds_of(video)
    part = target.with_suffix(".part")
    command = ["ffmpeg", "-v", "error", "-progress", "-", "-y", "-i", video, "-f", "mp4", part]
    with context.popen(command, stdout=PIPE, text=True) as ffmpeg:
        for line in ffmpeg.stdout or ():
            name, _, value = line.strip().partition("=")
            if name == "out_time_us" and value.isdigit():
                context.report_progress(int(value) / 1e6 / seconds)
    return part.replace(target)


if __name__ == "__main__":
    folder = Path(sys.argv[1]).resolve()
    out = folder / "mp4"
    out.mkdir(exist_ok=True)
    videos = sorted(file for file in folder.iterdir() if file.suffix.lower() in {".avi", ".mkv", ".mov"})
    calls = [convert.bind(video, out / f"{video.name}.mp4") for video in videos]
    print(*run(calls, "videos.db", max_concurrent_tasks=2), sep="\n")
