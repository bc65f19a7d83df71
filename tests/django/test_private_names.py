"""What the backend uses of Django beyond its documentation. Run this first for a new release of Django."""

NAMES = """
django.conf:settings.is_overridden
django.db.backends.base.creation:BaseDatabaseCreation.create_test_db
django.db:connection.Database
django.db:connection.atomic_blocks
django.db:connection.autocommit
django.db:connection.connection
django.db:connection.dec_thread_sharing
django.db:connection.get_connection_params
django.db:connection.in_atomic_block
django.db:connection.inc_thread_sharing
django.db:connection.introspection.table_names
django.db:connection.queries_log
django.db:connection.run_on_commit
django.db:connection.savepoint
django.db:connection.savepoint_commit
django.db:connection.savepoint_rollback
django.db:connection.set_rollback
django.db:connection.settings_dict
django.db:connection.validate_no_broken_transaction
django.db:connection.wrap_database_errors
django.tasks:Task.module_path
django.tasks:TaskResult._return_value
django.test.utils:_TestState.saved_data
django.test:SimpleTestCase._post_teardown
django.urls:URLResolver.url_patterns
django.urls:get_resolver
django.urls:set_script_prefix
django.utils.autoreload:DJANGO_AUTORELOAD_ENV
django.utils.autoreload:file_changed
django.utils.json:normalize_json
django.utils.module_loading:module_has_submodule
"""
CASE = f"""
from pkgutil import resolve_name
from django.conf import settings

settings.configure(DATABASES=dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME=":memory:")))

from django.db import connection, transaction
from django.test import TestCase, utils

class DjangoIsAsTheBackendAssumes(TestCase):
    def test_it(self):
        self.assertFalse(hasattr(utils._TestState, "saved_data"))
        utils.setup_test_environment()
        for name in {NAMES.split()}:
            with self.subTest(name):
                resolve_name(name)
        with transaction.atomic():
            self.assertEqual([block._from_testcase for block in connection.atomic_blocks], [True, True, False])
        transaction.on_commit(print, robust=True)
        self.assertEqual([entry[1:] for entry in connection.run_on_commit], [(print, True)])
"""


def test_django_has_the_private_names_that_the_backend_uses(project):
    # Without the backend, whose import would fail at the first name that is gone.
    project.append("assumptions.py", CASE)

    assert "Ran 1 test" in project.python("-m", "unittest", "assumptions").stderr
