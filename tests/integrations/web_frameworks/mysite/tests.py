from django.core import mail
from django.test import TransactionTestCase

from .background import get_queue


class SignUpTest(TransactionTestCase):
    def setUp(self):
        get_queue.cache_clear()  # forget the tasks of earlier tests
        self.addCleanup(get_queue.cache_clear)

    def test_a_new_user_gets_a_mail(self):
        self.client.post("/sign-up", {"name": "ada", "email": "ada@example.com"})
        with get_queue() as queue:
            queue.drain(timeout=60)
        assert [message.to for message in mail.outbox] == [["ada@example.com"]]
