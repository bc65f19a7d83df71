"""Store and run schedules: ``scheduled_program.py ADDRESS KEYS COMMAND...``. Time passes only by commands."""

import json
import sys
from contextlib import closing
from datetime import timedelta

from consuming_program import queue_at

import durable_queue
from durable_queue import FakeQueueClock, task

clock = FakeQueueClock()
ran = []


@task(type="send_log")
async def upload(what: str) -> None:
    ran.append(f"{what} at {clock.now():%d %H:%M}")


def log_of(planned):
    return upload.bind(f"log of {planned.day}")


def declare(queue):
    queue.schedule("logs", log_of, cron="0 2 * * *")
    queue.schedule("tokyo", upload.bind("noon"), cron="0 12 * * *", timezone="Asia/Tokyo")
    queue.schedule("inbox", upload.bind("inbox"), every=timedelta(hours=20))


def declare_with_limit(queue):
    queue.schedule("logs", log_of, cron="0 2 * * *", expires_in=timedelta(hours=12))


def three_days_later(queue):
    clock.advance(timedelta(days=3, hours=12))


def next_times(queue):
    return {one.name: f"{one.next_at:%d %H:%M} {one.rule.timezone}" for one in queue.schedules()}


def work(queue):
    queue.start()
    queue.drain()
    queue.stop()
    done, ran[:] = sorted(ran), []
    return done


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2], clock=clock)) as queue:
        queue.register(upload)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
