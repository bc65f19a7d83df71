"""Tasks in a module that a worker has not imported when it starts."""

import asyncio
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from django.contrib.auth.models import User
from django.core.mail.backends.base import BaseEmailBackend
from django.db import transaction
from django.tasks import task

from durable_queue import RateLimit, RetryPolicy, RunState
from durable_queue.django import get_queue, options


def note(file, line):
    with Path(file).open("a") as lines:
        lines.write(f"{line}\n")


class Mailer(BaseEmailBackend):
    def send_messages(self, messages):
        for message in messages:
            note("mails", *message.to)


class OutOfStockError(Exception):
    pass


@task
def work_until_stop():
    note("started", os.getpid())
    while get_queue().run_state is not RunState.STOPPING:
        time.sleep(0.02)
    # Long enough that a server which does not wait would end first.
    time.sleep(0.5)
    with ThreadPoolExecutor() as pool:
        return pool.submit(str, "finished").result()


@task
def hang():
    User.objects.count()
    note("started", os.getpid())
    time.sleep(600)


@task
def echo(*args: int, **kwargs: int) -> None:
    """The annotations are wrong on purpose, because Django ignores them."""
    return [args, kwargs]


@task
def add_user(name):
    User.objects.create(username=name)


@task
def repeat():
    repeat.enqueue()


@task
def fan_out():
    add_user.enqueue("direct")
    transaction.on_commit(lambda: add_user.enqueue("on commit"))


@task
async def count_async():
    return await User.objects.acount()


@task
@options(timeout=0.01)
async def sleep_async():
    await asyncio.sleep(600)


@task(takes_context=True)
@options(
    retry_policy=RetryPolicy.fixed(max_attempts=3, delay=3600),
    retry_if=lambda error: isinstance(error, OutOfStockError),
)
def order(context, failures):
    if context.attempt <= failures:
        raise OutOfStockError(f"attempt {context.attempt}")
    return context.task_result.id


@task
@options(retries=1, retry_if=KeyError)
def retry_by_class():
    raise OutOfStockError


@task
@options(rerun_interrupted=False)
def fail_to_charge():
    raise OutOfStockError


@task
@options(retries=0)
def fail_once():
    raise OutOfStockError


@task
def leave(how):
    if how == "exit":
        sys.exit("enough")
    raise KeyboardInterrupt("enough")


@task
@options(retries=2)
def return_object():
    return object()


@task
@options(rate_limit=RateLimit(1, per=3600), limit_by=lambda host: host)
def fetch(page, host="a"):
    return f"{host}/{page}"


@task
@options(cache_by=lambda name: name)
def add_user_once(text, name):
    User.objects.create(username=name + text)


@task
@options(cache="arguments")
def add_cached_user(name):
    User.objects.create(username=name)


@task
@options(run_in="process")
def count_elsewhere(error=None):
    if error == "exit":
        sys.exit("enough")
    if error:
        raise OutOfStockError(error)
    return [User.objects.count(), os.getpid()]


def plain():
    pass


renamed = task(plain)
