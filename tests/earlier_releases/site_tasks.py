"""The tasks of `django_program`."""

from django.tasks import task

from durable_queue.django import options


@task
def greet(name, *, times):
    return [name] * times


@task
@options(retries=1, retry_delay=lambda *_: 0)
def fail():
    raise KeyError


@task
@options(cron="0 3 29 2 *")
def clean(): ...
