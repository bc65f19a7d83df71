"""Each row gets its own result: through a pair, or through a `zip` that does not take rows away from `run_each`."""

import csv
import io
from itertools import chain, islice, repeat, tee, zip_longest
from pathlib import Path

import pytest
from tqdm import tqdm

from durable_queue import MemoryQueueStorage, run_each
from tests.script import world
from tests.script.each.functions import double, negate, until_error


def each(calls):
    return run_each(calls, MemoryQueueStorage())


def doubled(lines):
    return each(double.bind(int(line)) for line in lines)


def test_a_pair_gives_its_row_beside_the_result():
    """S30.28: with misses, hits and a tolerated failure. The rows cannot be stored."""
    storage, rows = MemoryQueueStorage(), [object() for _ in range(9)]
    world.broken.add(4)
    for _ in range(2):
        pairs = ((row, double.bind(number).output_or(None)) for number, row in enumerate(rows))
        found = list(run_each(pairs, storage, ahead=4))
        assert found == list(zip(rows, [0, 2, 4, 6, None, 10, 12, 14, 16], strict=True))


def test_the_row_may_be_none_a_tuple_or_the_call():
    """S30.28."""
    call = double.bind(3)
    items = [(None, call), ((1, 2), call), (call, call), (call, call.output), call]

    assert list(each(items)) == [(None, 6), ((1, 2), 6), (call, 6), (call, 6), 6]


@pytest.mark.parametrize(
    ("item", "text"),
    [
        ((double.bind(1), negate.bind(1)), "index 1 has two calls"),
        ((double.bind(1).output, negate.bind(1).output), "index 1 has two calls"),
        ((double.bind(1), "row"), "pairs (row, call), but the item at index 1"),
        (("row", "more", double.bind(1)), "pairs (row, call), but the item at index 1"),
    ],
)
def test_another_tuple_is_refused(item, text):
    """S30.32."""
    found, error = until_error(each([double.bind(5), item]))

    assert (found, type(error), world.calls) == ([10], TypeError, [5])
    assert text in str(error)


def through_a_closure(lines):
    def calls():
        for line in lines:
            yield double.bind(int(line))

    return zip(lines, each(calls()), strict=False)


def with_the_calls(lines):
    calls = (double.bind(int(line)) for line in lines)
    return zip(calls, each(calls), strict=False)


def with_a_csv_reader(lines):
    rows = csv.DictReader(lines, ["number"])
    return zip(rows, doubled(row["number"] for row in rows), strict=False)


SHARING = {
    "rows first": lambda lines: zip(lines, doubled(lines), strict=False),
    "results first": lambda lines: zip(doubled(lines), lines, strict=True),
    "zip_longest": lambda lines: zip_longest(lines, doubled(lines)),
    "map": lambda lines: map(print, lines, doubled(lines), strict=False),
    "wrapped rows": lambda lines: zip(enumerate(lines), doubled(islice(chain(lines), 9)), strict=False),
    "wrapped results": lambda lines: zip(lines, enumerate(doubled(lines)), strict=False),
    "bars": lambda lines: zip(tqdm(lines), tqdm(doubled(tqdm(lines))), strict=False),
    "two run_each": lambda lines: zip(doubled(lines), doubled(lines), strict=False),
    "closure": through_a_closure,
    "calls": with_the_calls,
    "csv": with_a_csv_reader,
}


@pytest.mark.parametrize("way", SHARING)
def test_one_iterator_for_zip_and_run_each_is_refused_before_any_call(way, monkeypatch):
    """S30.32."""
    monkeypatch.setattr(tqdm, "monitor_interval", 0)
    Path("lines").write_text("1\n2\n3\n4\n")
    with Path("lines").open() as lines, pytest.raises(TypeError, match=r"same iterator.*for row, result in"):
        list(SHARING[way](lines))
    assert world.calls == []


def test_it_is_refused_also_if_zip_has_taken_the_only_row():
    """S30.32."""
    with pytest.raises(TypeError, match="same iterator"):
        list(SHARING["rows first"](iter(["1"])))


@pytest.mark.parametrize("split", [lambda rows: (rows, rows), tee, lambda rows: (iter(rows), iter(rows))])
@pytest.mark.parametrize("kind", [list, tuple])
def test_rows_that_both_can_read_are_not_refused(split, kind):
    """S30.32: although each row is an iterator itself."""
    left, right = split(kind(map(io.StringIO, "123")))
    found = zip(left, doubled(row.getvalue() for row in right), strict=True)

    assert [(row.getvalue(), result) for row, result in found] == [("1", 2), ("2", 4), ("3", 6)]


def test_a_shared_log_or_constant_is_not_refused():
    """S30.32."""

    def logged(log, constant):
        for number in range(2):
            print(number, next(constant), file=log)
            yield number

    with Path("log").open("w") as log:
        shared = log, repeat("row")
        assert list(zip(logged(*shared), doubled(logged(*shared)), strict=True)) == [(0, 0), (1, 2)]


def test_a_zip_may_group_the_rows_or_the_results():
    """S30.32."""
    numbers = iter(range(8))
    results = doubled(map(sum, zip(numbers, numbers, strict=True)))

    assert list(zip(results, results, strict=True)) == [(2, 10), (18, 26)]
