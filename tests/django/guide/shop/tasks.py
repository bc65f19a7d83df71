from django.contrib.auth.models import User
from django.core.management import call_command
from django.tasks import task

from durable_queue.django import options


@task
@options(retries=3)
def welcome(user_id):
    User.objects.get(pk=user_id).email_user("Welcome", "Thank you for signing up.")


@task
@options(cron="0 3 * * *")
def clear_sessions():
    call_command("clearsessions")


import durable_queue
from durable_queue.django import enqueue


@durable_queue.task
def count_users() -> int:
    return User.objects.count()


@durable_queue.task(retries=3)
def report(user_id: int, users: int) -> None:
    User.objects.get(pk=user_id).email_user("Report", f"We have {users} users.")


def request_report(user):
    enqueue(report.bind(user.pk, count_users.bind().output))
