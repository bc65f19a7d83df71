"""Tests of a site, which Django's runner and pytest-django run."""

import os
import threading
from datetime import datetime, timedelta
from types import SimpleNamespace
from unittest import mock, skipIf
from wsgiref.util import setup_testing_defaults

import mysite.wsgi
from django.contrib.auth.models import User
from django.core import mail
from django.core.exceptions import SynchronousOnlyOperation
from django.db import transaction
from django.tasks import TaskResultStatus, default_task_backend, signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe
from freezegun import freeze_time
from shop import jobs, tasks

from durable_queue import (
    FakeQueueClock,
    QueueStateError,
    RetryPolicy,
    RunState,
    TaskCancelledError,
    TaskTimeoutError,
    UnknownTaskTypeError,
)
from durable_queue.django import Backend, enqueue, get_queue, options, run_tasks
from durable_queue.testing import advance, enqueued, simulate


def finished(task, *args, **kwargs):
    with run_tasks():
        result = task.enqueue(*args, **kwargs)
    result.refresh()
    return result


def names():
    return list(User.objects.order_by("pk").values_list("username", flat=True))


def ids_sent_with(signal, test):
    """Return a list that gets the id of each task for which the signal is sent during the test."""
    ids = []

    def receive(task_result, **_):
        ids.append(task_result.id)

    signal.connect(receive)
    test.addCleanup(signal.disconnect, receive)
    return ids


def with_backend(**entries):
    return override_settings(TASKS={"default": {"BACKEND": "durable_queue.django.Backend", **entries}})


class Results(SimpleTestCase):
    def test_enqueue_and_get_result_agree(self):
        task = jobs.echo.using(priority=7, queue_name="mail", run_after=timezone.now() - timedelta(hours=1))
        result = task.enqueue(1, two=(2,))
        self.assertEqual((result.task, result.args, result.kwargs), (task, [1], {"two": [2]}))
        self.assertEqual((result.status, result.attempts, result.started_at), ("READY", 0, None))
        self.assertEqual(jobs.echo.get_result(result.id), result)
        self.assertEqual(get_queue().groups(), ["mail"])

    def test_a_finished_task_has_its_value_and_times(self):
        result = finished(jobs.echo, mark_safe("<b>"), b"x", status=TaskResultStatus.READY)
        self.assertEqual(result.return_value, [["<b>", "x"], {"status": "READY"}])
        self.assertTrue(result.enqueued_at <= result.started_at <= result.finished_at)
        self.assertEqual((result.attempts, result.errors), (1, []))

    def test_keys_that_become_strings_get_a_warning(self):
        with self.assertLogs("durable_queue") as log:
            self.assertEqual(finished(jobs.echo, {1: 2}).return_value, [[{"1": 2}], {}])
        self.assertIn("shop.jobs.echo has keys that are not strings", log.output[0])

    def test_retries_run_without_their_waits_and_keep_their_errors(self):
        result = finished(jobs.order, failures=2)
        self.assertEqual((result.return_value, result.attempts), (result.id, 3))
        self.assertEqual([error.exception_class for error in result.errors], [jobs.OutOfStockError] * 2)
        self.assertEqual([error.traceback[-10:] for error in result.errors], ["attempt 1\n", "attempt 2\n"])

    def test_each_failure_has_its_class(self):
        for task, args, kind in [
            (jobs.leave, ["exit"], SystemExit),
            (jobs.leave, ["interrupt"], KeyboardInterrupt),
            (jobs.return_object, [], TypeError),
            (jobs.sleep_async, [], TaskTimeoutError),
        ]:
            with self.assertLogs("django.tasks", "ERROR") as log:
                result = finished(task, *args)
            self.assertEqual(
                (result.status, [one.exception_class for one in result.errors]), ("FAILED", [kind])
            )
            self.assertIn(kind.__name__, log.output[0])

    def test_the_log_of_a_bad_result_blames_no_retry_if(self):
        with self.assertLogs("durable_queue") as log:
            result = finished(jobs.return_object)
        [line] = [line for line in log.output if result.id in line and "(attempt 1 of 3)" in line]
        self.assertNotIn("retry_if", line)

    def test_a_cancelled_task_has_failed(self):
        result = jobs.echo.enqueue()
        get_queue().cancel(result.id)
        result.refresh()
        self.assertEqual((result.status, result.errors[0].exception_class), ("FAILED", TaskCancelledError))

    def test_a_task_that_waits_for_its_retry_is_ready(self):
        with with_backend(OPTIONS={"clock": (clock := FakeQueueClock())}):
            result, queue = jobs.order.enqueue(failures=2), get_queue()
            queue.start()
            advance(queue, clock, timedelta(hours=1))
            queue.stop()
            result.refresh()
        self.assertEqual((result.status, result.worker_ids), ("READY", ["durable_queue"] * 2))
        self.assertEqual((result.started_at, result.last_attempted_at), (clock.now(), clock.now()))

    def test_only_the_last_attempt_sends_task_finished(self):
        seen = []

        def receive(signal, sender, task_result, **_):
            seen.append((signal, sender, task_result.status, task_result.attempts))

        for signal in signals.task_enqueued, signals.task_started, signals.task_finished:
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        with self.assertLogs("django.tasks", "ERROR") as log:
            finished(jobs.order, failures=3)
        started = [(signals.task_started, Backend, "RUNNING", attempt) for attempt in (1, 2, 3)]
        self.assertEqual(
            seen,
            [
                (signals.task_enqueued, Backend, "READY", 0),
                *started,
                (signals.task_finished, Backend, "FAILED", 3),
            ],
        )
        self.assertEqual([record.exc_info[0] for record in log.records], [jobs.OutOfStockError])

    def test_a_cancelled_task_sends_no_task_finished(self):
        seen = ids_sent_with(signals.task_finished, self)
        cancelled, completed = jobs.echo.using(priority=-1).enqueue(), jobs.echo.enqueue()

        def cancel(**_):
            get_queue().cancel(cancelled.id)

        # The cancel comes while tasks run, because only then are the queue's events turned into signals.
        signals.task_started.connect(cancel)
        self.addCleanup(signals.task_started.disconnect, cancel)
        with run_tasks():
            pass
        self.assertEqual(get_queue().get_task(cancelled.id).status.value, "cancelled")
        self.assertEqual(seen, [completed.id])

    def test_an_id_that_is_not_of_the_task_has_no_result(self):
        for task_id in "123", 123, "", " ", "\0", "\ud800", "x" * 5000, enqueue(tasks.count_users.bind()):
            self.assertRaises(TaskResultDoesNotExist, default_task_backend.get_result, task_id)
        self.assertRaises(TaskResultMismatch, jobs.hang.get_result, jobs.echo.enqueue().id)

    def test_a_deferred_task_stays_until_it_is_moved(self):
        result = finished(jobs.echo.using(run_after=timezone.now() + timedelta(days=800)))
        self.assertEqual(result.status, "READY")
        with run_tasks():
            get_queue().reschedule(result.id, delay=0, priority=5000)
        self.assertEqual(jobs.echo.get_result(result.id).status, "SUCCESSFUL")

    @skipIf(os.name == "nt", "Django cannot set the time zone of the process")
    @override_settings(USE_TZ=False)
    def test_without_time_zones_times_are_local(self):
        result = jobs.echo.using(run_after=datetime.fromisoformat("2100-01-01 09:00")).enqueue()
        self.assertLess(abs(timezone.now() - result.enqueued_at), timedelta(hours=1))
        self.assertEqual(str(get_queue().get_task(result.id).next_attempt_at), "2100-01-01 00:00:00+00:00")

    def test_the_time_may_be_frozen(self):
        with freeze_time("2020-01-01"):
            self.assertEqual(finished(jobs.order, failures=1).finished_at.year, 2020)

    def test_the_queue_may_have_a_fake_clock(self):
        with with_backend(OPTIONS={"clock": (clock := FakeQueueClock())}):
            self.assertEqual(finished(jobs.order, failures=1).finished_at, clock.now())

    def test_a_request_starts_no_worker(self):
        setup_testing_defaults(request := {"HTTP_HOST": "testserver"})
        with mock.patch("django.core.signals.request_started.send"):
            mysite.wsgi.application(request, lambda *_: None)
        self.assertNotIn("durable_queue worker", [thread.name for thread in threading.enumerate()])

    def test_the_queue_outlasts_an_empty_environment(self):
        result = jobs.echo.enqueue()
        with mock.patch.dict(os.environ, clear=True):
            self.assertEqual(jobs.echo.get_result(result.id), result)

    def test_a_function_that_is_registered_by_hand_gets_no_process(self):
        get_queue().register(tasks.count_users_elsewhere, replace=True)
        with run_tasks():
            task_id = enqueue(tasks.count_users_elsewhere.bind())
        self.assertIn("would use the real database", get_queue().get_task(task_id).last_failure.error)

    def test_the_queue_takes_a_django_task_as_a_type(self):
        self.assertEqual(get_queue().get_tasks(type=jobs.echo), [])
        get_queue().add_concurrency_limit("one", 1, types=[jobs.echo, tasks.count_users])
        result = finished(jobs.echo)
        jobs.hang.enqueue()
        self.assertEqual(
            [one.id for one in get_queue().get_tasks(type=jobs.echo.using(priority=1))], [result.id]
        )

    def test_a_django_task_has_the_defaults_that_it_does_not_set(self):
        for defaults in {"retries": 1}, {"retry_policy": RetryPolicy.fixed(max_attempts=2, delay=1)}:
            with with_backend(OPTIONS={"defaults": defaults}):
                self.assertEqual(finished(jobs.leave, "exit").attempts, 2)
                self.assertEqual(finished(jobs.sleep_async).attempts, 2)
                self.assertEqual(finished(jobs.order, failures=9).attempts, 3)
                self.assertEqual(finished(jobs.fail_once).attempts, 1)
                self.assertEqual(finished(jobs.fail_to_charge).attempts, 1)
                own = get_queue().get_task(enqueue(tasks.count_users.bind()))
                self.assertEqual(own.retry_policy.max_attempts, 1)

    def test_no_rate_limit_applies_but_the_tasks_keep_their_keys(self):
        self.assertIsNotNone(get_queue().get_task(finished(jobs.fetch, 0).id).limit_key)
        self.assertEqual([finished(jobs.fetch, page).status for page in (1, 2)], ["SUCCESSFUL"] * 2)


class Mistakes(TestCase):
    def test_a_wrong_call_is_refused_before_the_commit(self):
        self.assertRaisesMessage(TypeError, "shop.jobs.add_user: missing a required", jobs.add_user.enqueue)
        self.assertRaisesMessage(TypeError, "Unsupported type", jobs.add_user.enqueue, User())
        self.assertRaisesMessage(InvalidTask, "no task at shop.jobs.plain", jobs.renamed.enqueue)
        self.assertRaisesMessage(ValueError, "priority", enqueue, tasks.count_users.bind(), priority="high")
        self.assertEqual(get_queue().get_tasks(), [])

    def test_wrong_options_are_refused_where_they_stand(self):
        self.assertRaisesMessage(TypeError, "unexpected option 'retry'", options, retry=3)
        self.assertRaisesMessage(TypeError, "write @task first", options(retries=3), jobs.echo)
        self.assertRaisesMessage(ValueError, "give cron= too", options, every=60, timezone="UTC")

    def test_the_queue_says_how_to_enqueue_or_schedule_a_django_task(self):
        queue, advice = get_queue(), r"is a Django task; .* echo\.enqueue\(.*@options"
        self.assertRaisesRegex(TypeError, advice, queue.register, jobs.echo)
        self.assertRaisesRegex(UnknownTaskTypeError, advice, queue.enqueue, jobs.echo)
        self.assertRaisesRegex(UnknownTaskTypeError, advice, queue.enqueue_all, [jobs.echo])
        self.assertRaisesRegex(UnknownTaskTypeError, advice, queue.enqueue_chain, [jobs.echo])
        self.assertRaisesRegex(UnknownTaskTypeError, advice, queue.schedule, "daily", jobs.echo, every=60)

    def test_a_second_options_is_refused(self):
        self.assertRaisesMessage(
            TypeError, "takes @options once", options(every=1), tasks.clear_sessions.func
        )

    def test_tasks_without_an_end_are_named(self):
        with mock.patch("durable_queue.django._testing._MOST_ROUNDS", 3):
            self.assertRaisesMessage(QueueStateError, "never end: shop.jobs.repeat", finished, jobs.repeat)

    def test_the_rollback_of_a_task_gets_a_warning_and_its_savepoint_is_not_counted(self):
        with self.assertNumQueries(1):
            finished(jobs.add_user, "ada")
        with self.assertLogs("durable_queue") as log:
            finished(jobs.add_user, "ada")
        self.assertIn("the writes of a task are rolled back", log.output[0])

    def test_a_class_as_retry_if_retries_no_other_error(self):
        self.assertEqual(finished(jobs.retry_by_class).attempts, 1)

    def test_a_missing_row_has_its_class(self):
        self.assertIs(finished(tasks.welcome, 404).errors[0].exception_class, User.DoesNotExist)

    def test_queues_limits_the_names(self):
        task = jobs.echo.using(queue_name="mail")
        with with_backend(QUEUES=["default"]):
            self.assertRaises(InvalidTask, task.enqueue)

    async def test_async_code_is_told_to_await(self):
        self.assertRaisesMessage(SynchronousOnlyOperation, "aenqueue", jobs.echo.enqueue)
        self.assertRaisesMessage(SynchronousOnlyOperation, "async with", run_tasks().__enter__)


class WithRows:
    def setUp(self):
        # Each test leaves a task behind, which the next one must not see.
        self.assertEqual(get_queue().get_tasks(), [])
        self.addCleanup(get_queue().enqueue, tasks.count_users.bind())

    def test_a_rollback_leaves_no_task(self):
        with run_tasks(), transaction.atomic():
            kept = jobs.add_user.enqueue("kept")
            with transaction.atomic():
                dropped = jobs.add_user.enqueue("dropped")
                dropped.refresh()
                self.assertEqual(get_queue().get_tasks(), [])
                transaction.set_rollback(True)
        self.assertEqual(names(), ["kept"])
        self.assertEqual(jobs.add_user.get_result(kept.id).enqueued_at, kept.enqueued_at)
        self.assertRaises(TaskResultDoesNotExist, dropped.refresh)

    def test_task_enqueued_is_sent_before_the_commit(self):
        seen = ids_sent_with(signals.task_enqueued, self)
        with transaction.atomic():
            result = jobs.echo.enqueue()
            self.assertEqual((seen, get_queue().get_tasks()), ([result.id], []))

    def test_tasks_wait_for_the_block_and_run_once_by_priority(self):
        early = jobs.add_user.enqueue("low")
        with run_tasks():
            jobs.add_user.using(priority=1).enqueue("high")
            self.assertEqual(get_queue().run_state, RunState.IDLE)
        with run_tasks():
            early.refresh()
        self.assertEqual((names(), early.status), (["high", "low"], "SUCCESSFUL"))

    def test_callbacks_and_the_tasks_of_tasks_run_too(self):
        with run_tasks():
            transaction.on_commit(lambda: 1 / 0, robust=True)
            transaction.on_commit(jobs.fan_out.enqueue)
        self.assertEqual(names(), ["direct", "on commit"])

    def test_every_kind_of_task_sees_the_rows(self):
        with run_tasks():
            tasks.request_report(User.objects.create_user("ada", "ada@example.com"))
            ids = [enqueue(tasks.count_users_async.bind()), enqueue(tasks.count_users_elsewhere.bind())]
        self.assertEqual([message.body for message in mail.outbox], ["We have 1 users."])
        self.assertEqual([get_queue().result(one) for one in ids], [1, [1, os.getpid()]])
        self.assertEqual(finished(jobs.count_async).return_value, 1)
        self.assertEqual(finished(jobs.count_elsewhere).return_value, [1, os.getpid()])

    def test_cache_by_takes_arguments_by_name(self):
        for text, name in ("1", "ada"), ("2", "ada"), ("3", "bo"):
            finished(jobs.add_user_once, text, name=name)
        self.assertEqual(names(), ["ada1", "bo3"])

    def test_a_database_error_fails_only_its_task(self):
        statuses = [finished(jobs.add_user, name).status for name in ("ada", "ada", "bo")]
        self.assertEqual((statuses, names()), (["SUCCESSFUL", "FAILED", "SUCCESSFUL"], ["ada", "bo"]))

    def test_a_call_is_cached_by_its_arguments_without_a_warning(self):
        with self.assertNoLogs("durable_queue", "WARNING"):
            statuses = {finished(jobs.add_cached_user, name).status for name in ("ada", "ada", "bo")}
        self.assertEqual((statuses, names()), ({"SUCCESSFUL"}, ["ada", "bo"]))

    def test_keys_hold(self):
        call = tasks.count_users.bind
        with transaction.atomic():
            keyed = {enqueue(call(), key="a"), enqueue(call(), key="a")}
            deduplicated = {enqueue(call(), deduplication_key="b"), enqueue(call(), deduplication_key="b")}
        first, _ = get_queue().get_tasks()
        self.assertEqual((keyed, deduplicated), ({first.id}, {None}))

    async def test_an_async_test_runs_tasks(self):
        await User.objects.acreate(username="ada")
        async with run_tasks():
            result = await jobs.count_async.aenqueue()
        await result.arefresh()
        self.assertEqual(result.return_value, 1)


class WithoutCommits(WithRows, TestCase):
    pass


class WithCommits(WithRows, TransactionTestCase):
    pass


class WithTestData(TestCase):
    @classmethod
    def setUpTestData(cls):
        jobs.add_user.enqueue("ada")

    def test_its_tasks_run_in_one_test(self):
        finished(jobs.add_user, "bo")
        self.assertEqual(names(), ["ada", "bo"])

    test_and_in_another = test_its_tasks_run_in_one_test


class Dashboard(TestCase):
    def log_in(self, **rights):
        self.client.force_login(User.objects.create_user("ada", **rights))

    def test_a_visitor_has_to_log_in(self):
        self.assertRedirects(self.client.get("/admin/queue/tasks"), "/admin/login/?next=/admin/queue/tasks")

    def test_staff_is_refused(self):
        self.log_in(is_staff=True)
        self.assertEqual(self.client.get("/admin/queue/").status_code, 403)

    def test_a_user_without_is_superuser_is_refused(self):
        user = SimpleNamespace(is_active=True, is_staff=True)
        with mock.patch("django.contrib.auth.get_user", return_value=user):
            self.assertEqual(self.client.get("/admin/queue/").status_code, 403)

    @with_backend(OPTIONS={"show_payloads": False})
    def test_the_arguments_can_be_hidden(self):
        self.log_in(is_staff=True, is_superuser=True)
        result = jobs.echo.enqueue("hunter2")
        self.assertContains(self.client.get(f"/admin/queue/task?id={result.id}"), "echo")
        for page in "tasks", f"task?id={result.id}", f"payload?id={result.id}":
            self.assertNotIn("hunter2", self.client.get(f"/admin/queue/{page}").text)

    def test_only_a_post_from_its_own_origin_changes_a_task(self):
        self.client = self.client_class(enforce_csrf_checks=True)
        self.log_in(is_staff=True, is_superuser=True)
        result = jobs.echo.enqueue("<script>")
        self.assertContains(self.client.get(f"/admin/queue/payload?id={result.id}"), "&lt;script&gt;")
        for headers, code, status in [
            ({}, 403, "READY"),
            ({"Origin": "http://other.example"}, 403, "READY"),
            ({"Sec-Fetch-Site": "same-site"}, 403, "READY"),
            ({"Origin": "http://testserver"}, 303, "FAILED"),
        ]:
            response = self.client.post(f"/admin/queue/change?verb=cancel&id={result.id}", headers=headers)
            result.refresh()
            self.assertEqual((response.status_code, result.status), (code, status))


class Simulated(TestCase):
    def test_a_django_task_has_a_stand_in_and_is_listed(self):
        fake = mock.Mock(return_value=7)
        with simulate(seed=1, stand_ins={jobs.add_user: fake}):
            result = finished(jobs.add_user, name="ada")
            [item] = enqueued(get_queue(), type=jobs.add_user)
        self.assertEqual((result.return_value, fake.call_args, names()), (7, mock.call(name="ada"), []))
        self.assertEqual(item.record.payload, {"args": [], "kwargs": {"name": "ada"}})

    def test_a_task_sees_the_rows_of_the_test_and_its_assertion_reaches_it(self):
        with simulate(stand_ins={jobs.echo: lambda: self.assertEqual(names(), [])}):
            finished(jobs.add_user, "ada")
            with self.assertRaisesRegex(AssertionError, "ada"):
                finished(jobs.echo)

    def test_a_queue_from_before_the_block_is_refused(self):
        get_queue()
        with simulate(), self.assertRaisesRegex(QueueStateError, "made before"):
            finished(jobs.echo)
