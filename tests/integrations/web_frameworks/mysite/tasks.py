from django.contrib.auth.models import User
from django.core.management import call_command

from durable_queue import task


@task
def welcome(user_id: int) -> None:
    User.objects.get(pk=user_id).email_user("Welcome", "Thank you for signing up.")


@task
def clear_sessions() -> None:
    call_command("clearsessions")
