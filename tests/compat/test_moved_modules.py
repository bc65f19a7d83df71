"""Pickles of release 0.5.0 name private modules that have moved since."""

import pytest

from durable_queue._compat.modules import PRESENT_NAMES
from tests.architecture.sources import MODULES
from tests.compat.releases import THIS_RELEASE, output_of
from tests.helpers.earlier_releases import packages_of

pytestmark = pytest.mark.slow


def test_each_former_name_leads_to_a_module():
    assert set(PRESENT_NAMES.values()) - MODULES.keys() == set()


def test_pickled_keys_load_in_a_program_that_has_imported_nothing(tmp_path):
    write = """
import pickle, sys
from durable_queue.encryption import Keys, new_key
keys = Keys([new_key()])
pickle.dump((keys, keys.ids), sys.stdout.buffer)
"""
    read = "import pickle, sys; keys, ids = pickle.load(sys.stdin.buffer); print(keys.ids == ids)"
    data = output_of(write, packages_of("75df17a1"), tmp_path)
    assert b"durable_queue._encryption.cipher" in data

    assert output_of(read, THIS_RELEASE, tmp_path, data).split() == [b"True"]
