from django.core import mail
from django.test import TestCase

from durable_queue.django import run_tasks


class SignUpTest(TestCase):
    def test_a_new_user_gets_a_mail(self):
        with run_tasks():
            self.client.post("/sign-up", {"name": "ada", "email": "ada@example.com"})
        assert [message.to for message in mail.outbox] == [["ada@example.com"]]
