"""A shorter contract for a variant of a storage that passes the whole contract in another test class."""

from contract_tests import (
    DependentsArea,
    ExpiryArea,
    KeysArea,
    KillsArea,
    LimitKeysArea,
    MatchingArea,
    PagingArea,
    QueriesArea,
    ReadinessArea,
)

QUERIES = (
    DependentsArea,
    ExpiryArea,
    KeysArea,
    LimitKeysArea,
    MatchingArea,
    PagingArea,
    QueriesArea,
    ReadinessArea,
)


def without_queries(contract):
    """Take the tests of queries out of a test class whose variant changes no query.

    The tests of writes, locks and capabilities stay. So does the random walk, which also compares queries.
    """
    return _without(contract, *QUERIES)


def without_kills(contract):
    """Take the tests that kill a process out of a test class whose variant changes neither lock nor transaction."""
    return _without(contract, KillsArea)


def _without(contract, *areas):
    for area in areas:
        for name in vars(area):
            if name.startswith("test_"):
                setattr(contract, name, None)
    return contract
