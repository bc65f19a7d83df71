"""What 0.9.0 has stored reads as it did there, and none of its calls is paid for again."""

import shutil
from collections import Counter

import pytest

from tests.earlier_releases.releases import run_program

pytestmark = [pytest.mark.slow, pytest.mark.integration]

TOPICS = "values", "cache", "each", "keys", "call", "list", "answers", "times", "waiting", "bare"

NOW_REFUSED = "int for IntEnum"
"""0.9.0 has converted this argument, and now the enqueue refuses it."""

NOW_KEPT = {
    "waiting bare maker: subclass": "Dog('Rex', datetime.date(2020, 5, 1))",
    "waiting bare maker: subclasses in a list": "Dog('Rex', datetime.date(2020, 5, 1))",
    "waiting bare maker: subclass of a model": "DuePatch(",
    "waiting to pass on: subclass of a TypedDict": "'seen'",
}
"""These results are made after the upgrade, so they keep a part that 0.9.0 would have lost."""


@pytest.fixture(scope="module")
def stores(source_of, tmp_path_factory):
    """The folder with the stores of 0.9.0, and what that release has answered about each."""
    folder = tmp_path_factory.mktemp("stores")
    commands = [f"leave_{topic}" for topic in TOPICS]
    answers = run_program("values_program.py", source_of("0.9.0"), folder, [], *commands)
    return folder, dict(zip(TOPICS, answers.values(), strict=True))


@pytest.fixture
def left(stores):
    return stores[1]


@pytest.fixture
def go_on(stores, source_of, tmp_path):
    """A function that runs commands with a release on its own copy of the stores, and returns their answers."""

    def go_on(*commands, release="this"):
        folder = shutil.copytree(stores[0], tmp_path / release)
        return run_program("values_program.py", source_of(release), folder, [], *commands).values()

    return go_on


def completed(answers):
    return {label: text for label, text in answers.items() if not text.startswith("failed: ")}


def differences(then, now):
    """Return the answers of 0.9.0 that are others now."""
    return {
        label: (text, now.get(label))
        for label, text in then.items()
        if now.get(label) != text and not label.endswith(NOW_REFUSED)
    }


def test_each_value_in_each_place_reads_as_in_0_9_0(go_on):
    records_then, then = go_on("records", "finish_values", release="0.9.0")
    records_now, now = go_on("records", "finish_values")

    assert records_now == records_then
    assert {label: now[label] for label, part in NOW_KEPT.items() if part not in now[label]} == {}
    expected = {label: text for label, text in completed(then).items() if label not in NOW_KEPT}
    assert {label: now[label] for label in expected} == expected

    kinds_in = Counter(label.partition(":")[0] for label in expected)
    assert (len(kinds_in), min(kinds_in.values()) >= 29, kinds_in["output"] > 100) == (18, True, True)
    assert now["argument: int for float"] == repr("3.0")
    assert now["argument: list for Sequence"] == repr("tuple(1, 2)")
    assert now["output: dict to dataclass"] == repr("Animal('Rex')")
    assert now["result: zone"] == "datetime.datetime(2030, 2, 1, 1, 30, tzinfo=datetime.timezone.utc)"
    assert now["step: like a tag"] == repr("dict(tuple('$py.tuple', list(1)))")


def test_its_cached_calls_are_hits(go_on, left):
    then = completed(left["cache"])

    [now] = go_on("pay")

    assert len(then) > 300
    assert differences(then, now) == {}


def test_run_each_takes_its_entries_and_forget_removes_them(go_on, left):
    hits, again = go_on("pay_each", "forget")

    assert len(hits) > 40
    assert hits == left["each"]
    assert [label for label in hits if again[label] == hits[label]] == []


def test_its_entry_stands_for_no_other_time_and_two_zones_are_now_two_calls(go_on, left):
    """In UTC, the first evening has the date that the next one has in New York."""
    [now] = go_on("later_times")

    for function, receipts in now.items():
        assert receipts["first"] == left["times"][function]["first"]
        assert receipts["next_again"] == receipts["next"]
        assert len({receipts["first"], receipts["next"], receipts["next_in_tokyo"]}) == 3


def test_its_entry_of_cache_by_counts_for_its_waiting_task_and_for_a_new_one(go_on, left):
    assert list(go_on("finish_waiting")) == [[left["waiting"]] * 2]


def test_its_entry_for_a_text_does_not_stand_for_a_date_that_it_has_refused(go_on, left):
    of_date, of_text = go_on("bare_date", "leave_bare")

    assert of_date != of_text == left["bare"]


def test_its_unfinished_runs_repeat_no_completed_call_and_keep_their_idempotency_keys(go_on, left):
    of_call, of_list, keys = go_on("finish_call", "finish_list", "lose_answers")

    assert min(len(of_call), len(of_list), len(keys)) > 20
    assert (of_call, of_list, keys) == (left["call"], left["list"], left["answers"])


def test_the_same_call_does_not_revive_its_cancelled_task(go_on, left):
    [now] = go_on("enqueue_keyed")

    assert set(left["keys"].values()) == {"cancelled"}
    assert len(left["keys"]) > 100
    assert differences(left["keys"], now) == {}
