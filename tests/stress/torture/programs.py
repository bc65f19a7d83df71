"""Run ffmpeg under `popen` through a cancel, a timeout, a quit and kills at random moments, while a standby waits.

No process may be left, no two may write one film, and each completed film must be whole.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import psutil

from tests.helpers.waiting import until
from tests.stress.torture.programs_member import RATE, in_process, in_thread, make_queue, processes_with

SHORT, ENDLESS = 1, 3600
"""The seconds of a film."""


def count_frames(film):
    options = ["-count_frames", "-show_entries", "stream=nb_read_frames", "-of", "csv=p=0"]
    done = subprocess.run(
        ["ffprobe", "-v", "error", *options, film], capture_output=True, text=True, check=True
    )
    assert done.stderr == "", f"{film} is damaged: {done.stderr}"
    return int(done.stdout)


def interrupt_in_order(folder):
    """Cancel, time out and quit, in a thread and in a process."""
    for function in in_thread, in_process:
        for way, status in {"cancel": "cancelled", "timeout": "failed", "quit": "pending"}.items():
            film = folder / f"{way}-{function.__name__}.mp4"
            with make_queue(folder, stop_grace=0) as queue:
                queue.register(function, timeout=3 if way == "timeout" else None, replace=True)
                task_id = queue.enqueue(function.bind(film, ENDLESS))
                until(film.exists)
                if way == "cancel":
                    queue.cancel(task_id)
                queue.stop(grace=0) if way == "quit" else queue.wait(task_id, timeout=60)
                assert queue.get_task(task_id).status == status, f"{film.name}: {queue.get_task(task_id)}"
                assert processes_with(str(film)) == [], f"{film.name} is still being written"
                queue.cancel(task_id)


def kill_at_random(folder, kills, chance):
    """Return how many films were completed. Two are endless, so that each kill meets a program that would go on."""
    with ExitStack() as stack:

        def start():
            command = [sys.executable, "-m", "tests.stress.torture.programs_member", folder]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            member = stack.enter_context(subprocess.Popen(command, cwd=Path(__file__).parents[3], **pipes))
            stack.callback(member.kill)
            assert member.stdout.readline() == b"started\n"
            return member

        def add(function, seconds):
            return queue.enqueue(function.bind(folder / f"{next(numbers)}.mp4", seconds), group=str(seconds))

        queue, numbers = stack.enter_context(closing(make_queue(folder))), count()
        endless, short = [add(in_thread, ENDLESS), add(in_process, ENDLESS)], []
        consumer = start()
        for _ in range(kills):
            standby = start()
            short += [add(chance.choice([in_thread, in_process]), SHORT)]
            time.sleep(chance.uniform(0, 2))
            consumer.kill()
            consumer.wait()
            consumer = standby
            until(queue.consumer, lambda found, pid=standby.pid: found is not None and found.pid == pid)
        films = [queue.result(task_id, as_type=Path, timeout=120) for task_id in short]
        assert [queue.get_task(task_id).status for task_id in endless] == ["running"] * 2
    assert [film for film in films if count_frames(film) != SHORT * RATE] == [], "these films are not whole"
    return len(films)


def torture(folder, kills, seed):
    """Return a line with the figures, or raise."""
    try:
        interrupt_in_order(folder)
        films = kill_at_random(folder, kills, random.Random(seed))
        # The watchdogs are found too, by the paths of their locks.
        until(lambda: processes_with(str(folder)), lambda left: not left)
    finally:
        for process in processes_with(str(folder)):
            with suppress(psutil.NoSuchProcess):
                process.kill()
    journal = (folder / "journal").read_text().splitlines()
    assert [line for line in journal if not line.startswith("alone")] == [], "two programs wrote one film"
    locks = len(list(folder.glob("durable-queue-*-programs/*")))
    return (
        f"2 cancels, 2 timeouts, 2 quits and {kills} kills; {len(journal)} starts of ffmpeg, none beside another; "
        f"{films} films completed, all whole; no process and {locks} lock files left"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TMPDIR"] = folder
        print(torture(Path(folder), arguments.kills, arguments.seed))


if __name__ == "__main__":
    main()
