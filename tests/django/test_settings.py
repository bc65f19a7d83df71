"""The system checks, `migrate`, and the options that say where the queue is."""

import json

import pytest


def test_a_right_site_passes_its_checks_and_migrate_makes_its_file(project):
    project.configure("OPTIONS['path'] = 'shop/tasks.db'")

    assert project.manage("check").stderr == ""
    assert not (project.folder / "shop/tasks.db").exists()
    assert project.manage("migrate").stderr == ""
    assert (project.folder / "shop/tasks.db").exists()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("del TASKS", "W001) The setting TASKS is missing"),
        (
            "INSTALLED_APPS.remove('durable_queue.django'); import django.tasks",
            "E001) the queue needs its app",
        ),
        ("TASKS['other'] = TASKS['default']", "E001) a site has one queue"),
        ("OPTIONS['max_concurrent_tasks'] = 0", "E001) max_concurrent_tasks must be"),
        ("OPTIONS['dsn'] = 'dbname=shop'", "E001) the option 'dsn' of TASKS needs"),
        ("OPTIONS.update(shared=True, path='a.db')", "E001) the option 'shared' of TASKS needs"),
        ("TASKS['default']['path'] = 'a.db'", "has the unknown key 'path'"),
        (
            "DATABASES['logs'] = DATABASES['default'] | {'OPTIONS': {}}",
            'to the OPTIONS of DATABASES["logs"]',
        ),
        (
            """
            DATABASES['default']['ENGINE'] = 'django.db.backends.postgresql'
            import sys; sys.modules['durable_queue.postgres'] = None
            """,
            "switches your site from psycopg2 to psycopg 3",
        ),
        ("del BASE_DIR", "E001) the queue needs a file"),
        (
            "OPTIONS['shared'] = True; DATABASES['default']['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}",
            "E002)",
        ),
        (
            "OPTIONS['shared'] = True; DATABASES['default']['OPTIONS'] = {'init_command': 'PRAGMA journal_mode=WAL'}",
            "E002)",
        ),
    ],
)
@pytest.mark.long_after_first
def test_the_checks_find_a_wrong_setting(project, settings, message):
    """S31.12."""
    project.configure(settings)

    assert message in project.manage("check", "--fail-level=WARNING", status=1).stderr


def test_the_checks_of_sqlite_and_of_the_defaults(project):
    """S31.3, S31.12."""
    waits, base = {"transaction_mode": "IMMEDIATE"}, project.folder.as_uri()
    # The database's NAME and OPTIONS, the backend's OPTIONS, and a part of each message.
    cases = [
        ("db.sqlite3", waits, {}, []),
        ("db.sqlite3", {"transaction_mode": "exclusive"}, {}, []),
        ("db.sqlite3", {}, {}, ['Add "transaction_mode": "IMMEDIATE"']),
        ("db.sqlite3", {"transaction_mode": "DEFERRED"}, {"path": "a.db"}, ["E002"]),
        ("data/db.sqlite3", waits, {}, ['Add "path": "data/queue.sqlite3"']),
        ("../db.sqlite3", {}, {}, ["E002", "W003"]),
        ("data/db.sqlite3", waits, {"path": "queue.sqlite3"}, []),
        ("data/db.sqlite3", {}, {"shared": True}, ["E002"]),
        (f"{base}/db.sqlite3?mode=rwc", waits, {}, []),
        (f"{base}/data/db.sqlite3?mode=rwc", waits, {}, ["W003"]),
        (":memory:", {}, {}, []),
        ("file::memory:?cache=shared", {}, {}, []),
        ("file:data/db?mode=memory", {}, {}, []),
        ("file:data/db?mode=ro", {}, {}, []),
        ("file:data/db?immutable=1", {}, {}, []),
        ("data/db", {"init_command": "PRAGMA query_only = ON"}, {}, []),
        (":memory:", {}, {"defaults": {"retries": 3, "run_in": "process"}}, []),
        (":memory:", {}, {"defaults": {"timeout": -1}}, ["E001) timeout must be"]),
        (":memory:", {}, {"defaults": {"retry": 3}}, ["cannot have 'retry'"]),
        (":memory:", {}, {"defaults": {"cache": "arguments"}}, ["cannot have 'cache'"]),
        *(
            (":memory:", {}, {"defaults": {name: 1}}, [f"cannot have {name!r}"])
            for name in ("every", "cron", "cache_by", "version", "migrate", "limit_by")
        ),
        (":memory:", {}, {"defaults": 3}, ["must be a dict"]),
        (":memory:", {}, {"show_payloads": "false"}, ["must be True or False"]),
    ]
    done = project.shell(f"""
        from django.db import connection
        from django.tasks import default_task_backend
        from django.test import override_settings
        for name, of_database, options, _ in {cases}:
            connection.settings_dict.update(NAME=name, OPTIONS=of_database)
            with override_settings(TASKS=dict(default=dict(BACKEND="durable_queue.django.Backend", OPTIONS=options))):
                print(json.dumps(list(map(str, default_task_backend.check()))))
    """)

    for (*case, parts), messages in zip(cases, map(json.loads, done.stdout.splitlines()), strict=True):
        assert len(messages) == len(parts), (case, messages)
        assert all(part in message for part, message in zip(parts, messages, strict=True)), (case, messages)


def test_the_checks_name_each_task_with_wrong_options(project):
    """S31.12."""
    mistakes = {
        "retries=-1": "retries must be",
        "cache=True": "cannot have cache=True",
        "type='other'": "cannot have type=",
        "max_concurrent=1, limit_by=lambda site: site": "by their names: host",
        "cron='at night'": "cron",
        "every=60": "missing a required argument: 'host'",
    }
    for number, options in enumerate(mistakes):
        parameter = "" if "cron" in options else "host"
        project.append("shop/tasks.py", f"@task\n@options({options})\ndef wrong{number}({parameter}): pass")
    project.append("shop/tasks.py", "@options(every=60)\ndef wrong6(): pass")

    lines = [line for line in project.manage("check", status=1).stderr.splitlines() if "wrong" in line]

    for line, message in zip(lines, [*mistakes.values(), "is no task"], strict=True):
        assert message in line


def test_with_another_backend_the_options_and_the_worker_do_nothing(project):
    project.configure("TASKS = {'default': {'BACKEND': 'django.tasks.backends.immediate.ImmediateBackend'}}")

    assert project.manage("migrate").stderr == ""
    project.shell("""
        import wsgiref.util, mysite.wsgi
        wsgiref.util.setup_testing_defaults(request := {})
        mysite.wsgi.application(request, lambda *_: None).close()
        assert tasks.clear_sessions.enqueue().status == "SUCCESSFUL"
    """)
    assert list(project.folder.glob("queue.*")) == []


@pytest.mark.parametrize(("folder", "status"), [("site-packages", 0), ("apps", 1)])
def test_only_the_tasks_of_a_third_party_may_lack_a_library(project, folder, status):
    (project.folder / folder / "blog").mkdir(parents=True)
    project.append(f"{folder}/blog/tasks.py", "import not_installed")
    project.configure(f"import sys; sys.path.append({folder!r}); INSTALLED_APPS += ['blog']")

    assert "No module named 'not_installed'" in project.manage("check", status=status).stderr


def test_two_own_functions_with_one_name_are_refused(project):
    project.append("mysite/tasks.py", "import durable_queue\n@durable_queue.task\ndef report(): pass")
    project.configure("INSTALLED_APPS += ['mysite']")

    assert (
        "mysite.tasks.report would be stored under the same name" in project.manage("check", status=1).stderr
    )


@pytest.mark.parametrize("database", ["postgres"])
def test_the_queue_follows_the_database_that_is_named_and_may_have_its_own_address(project, postgres):
    project.configure(f"""
        DATABASES["shop"] = DATABASES["default"]
        DATABASES["default"] = dict(ENGINE="django.db.backends.sqlite3", NAME="db.sqlite3")
        OPTIONS["database"] = "shop"
        OPTIONS["dsn"] = {postgres.dsn_of(database="")!r} + DATABASES["shop"]["NAME"] + "?application_name=direct"
    """)
    project.shell("""
        from django.db import connections
        for alias in "default", "shop":
            with transaction.atomic(alias):
                jobs.echo.enqueue(alias).refresh()
                transaction.set_rollback(True, alias)
        assert ("direct",) in connections["shop"].cursor().execute("SELECT application_name FROM pg_stat_activity")
    """)

    assert [record.payload["args"] for record in project.queue.get_tasks()] == [["default"]]


@pytest.mark.parametrize("database", ["postgres"])
@pytest.mark.long
def test_migrate_makes_the_schema_with_the_role_that_django_assumes(project, postgres):
    postgres.execute('CREATE ROLE "shop owner" SUPERUSER')
    project.configure("""
        OPTIONS["schema"] = "jobs"
        DATABASES["default"]["OPTIONS"] |= {"assume_role": "shop owner", "server_side_binding": True}
    """)
    project.manage("migrate")

    project.shell("""
        from django.db import connection
        jobs.echo.enqueue().refresh()
        owners = connection.connection.execute("SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'jobs'")
        assert owners.fetchall() == [("shop owner",)]
    """)
    assert project.queue.get_tasks() == []


def test_sqlite_without_a_transaction_mode_is_an_error(project):
    """S31.12."""
    project.configure("DATABASES['default']['OPTIONS'] = {}")

    assert "(durable_queue.E002)" in project.manage("check", status=1).stderr


def test_a_batched_function_below_the_task_of_django_is_refused(project):
    """S31.12."""
    project.append(
        "shop/tasks.py",
        "from durable_queue import batched\n@task\n@batched(50)\ndef index(pages: list[int]): pass",
    )

    refusal = "shop.tasks.index cannot have @batched"
    assert refusal in project.manage("check", status=1).stderr
    assert refusal in project.shell("tasks.index.enqueue(1)", status=1).stderr


def test_a_retry_if_that_the_queue_refuses_is_refused_for_a_task_of_django(project):
    """S5.2."""
    project.append("shop/tasks.py", "@task\n@options(retries=2, retry_if=[OSError])\ndef fetch(): ...")

    assert "retry_if" in project.shell("tasks.fetch.enqueue()", status=1).stderr


def test_a_default_retry_if_serves_the_tasks_with_retries_and_refuses_no_other(project):
    """S5.2."""
    project.append("mysite/settings.py", 'TASKS["default"]["OPTIONS"] = {"defaults": {"retry_if": OSError}}')
    project.append(
        "shop/tasks.py",
        "@task\ndef once(): ...\n@task\n@options(retries=2)\ndef thrice(name): raise eval(name)",
    )
    calls = "tasks.once.enqueue(), tasks.thrice.enqueue('OSError'), tasks.thrice.enqueue('KeyError')"
    ids = project.value(f"[result.id for result in ({calls})]")

    with project.serve("run_tasks"):
        assert [project.outcome(task_id).attempts for task_id in ids] == [1, 3, 1]
