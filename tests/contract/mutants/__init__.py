"""Mutants: storages with one fault each, and how they become test classes."""

import sys

import pytest

import contract_tests

AREA_OF = {}
"""For each test class of a mutant, the area that has to notice."""


def breaks(area, **flags):
    """Put a test class of a mutant into its module. `kept` opens the same object each time."""
    kept = flags.pop("kept", False)

    def decorate(storage):

        @pytest.fixture
        def open_storage(self):
            if not kept:
                return storage
            instance = storage()
            return lambda: instance

        name = f"Test{storage.__name__}"
        defaults = {"answers_expiry": True, "walk_examples": 100, "walk_steps": 8}
        # Only its area: collecting the whole contract for each storage takes longer than the tests.
        case = type(
            name,
            (getattr(contract_tests, f"{area.title()}Area"),),
            {**defaults, **flags, "open_storage": open_storage},
        )
        setattr(sys.modules[storage.__module__], name, case)
        AREA_OF[name] = area
        return storage

    return decorate


def order(task):
    """Return what lists are sorted by."""
    return (task.created_at, task.sequence, task.id)
