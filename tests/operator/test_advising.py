"""The remedies for a task, and that the command and the dashboard offer the same."""

# ruff: noqa: F811 - the tests take imported fixtures

import json
from urllib.parse import parse_qs, urlsplit

import pytest

from durable_queue._command.main import main
from durable_queue._operator.advising import advise
from tests.command.operate.support import FUTURE, Mail, nightly, states, store, task
from tests.command.operate.test_trees import Site
from tests.helpers.lost_outputs import delete_completed
from tests.web.conftest import file, mount, queue  # noqa: F401 - fixtures


def waiting_for(first):
    return [first, task("last", "waiting", needs=[first.name])]


CASES = {
    "a failed cause": (
        [*nightly(), task("last", "cancelled", needs=["prune"], cause="upload")],
        "retry",
        "upload",
    ),
    "a failure of its own": ([task("last", "failed")], "retry", "last"),
    "a held dependency": (waiting_for(task("first", held=True)), "release", "first"),
    "a hold of its own": ([task("last", held=True)], "release", "last"),
    "a later attempt": (
        waiting_for(task("first", "retryScheduled", next_attempt_at=FUTURE)),
        "retry",
        "first",
    ),
}
each_case = pytest.mark.parametrize(("tasks", "verb", "target"), CASES.values(), ids=CASES)


async def remedies_for(queue, task_id):
    advice = await advise(queue, await queue.get_task(task_id), await queue.explain(task_id))
    return [(one.change.verb, *one.ids) for one in advice.remedies]


def command_from_why(path, name, capfd):
    main(["why", str(path), name, "--json"])
    return json.loads(capfd.readouterr().out)["command"].split()


@each_case
async def test_the_remedy_is_for_the_task_in_the_way(queue_with, tasks, verb, target):
    assert await remedies_for(await queue_with(*tasks), "id-last") == [(verb, f"id-{target}")]


async def test_a_retry_comes_before_the_release_that_it_also_needs(queue_with):
    last = task("last", "cancelled", needs=["broken", "held"], cause="broken")
    stored = await queue_with(task("broken", "failed"), task("held", held=True), last)
    assert await remedies_for(stored, "id-last") == [("retry", "id-broken"), ("release", "id-held")]


async def test_a_wait_is_not_ended_for_a_task_that_is_held(queue_with):
    stored = await queue_with(task("last", "retryScheduled", next_attempt_at=FUTURE, held=True))
    assert await remedies_for(stored, "id-last") == [("release", "id-last")]


@each_case
def test_the_first_button_is_the_command_that_why_prints(file, queue, mount, capfd, tasks, verb, target):
    store(*tasks, path=file)
    queue.register(Mail, lambda mail, context: None)
    queue.start()
    words = command_from_why(file, "last", capfd)
    button = parse_qs(urlsplit(mount(queue, allow_changes=True).get("task", id="id-last").actions[0]).query)

    assert (words[1], words[-1]) == (verb, target)
    assert (button["verb"], button["id"]) == ([verb], [f"id-{target}"])


@pytest.mark.parametrize(("count", "arguments"), [(2, {"c0", "c1"}), (11, {"last", "--causes"})])
def test_the_button_for_several_causes_does_what_the_command_does(
    file, queue, mount, capfd, count, arguments
):
    names, copy = [f"c{number}" for number in range(count)], file.with_name("copy.db")
    tasks = [*(task(name, "failed") for name in names), task("last", "cancelled", needs=names, cause="c0")]
    store(*tasks, path=file)
    store(*tasks, path=copy)
    client = mount(queue, allow_changes=True)

    words = command_from_why(copy, "last", capfd)
    assert (words[1], set(words[3:])) == ("retry", arguments)
    assert main([words[1], str(copy), *words[3:]]) == 0
    [button] = client.get("task", id="id-last").actions
    assert client.post(button).status == 303

    assert states(file) == states(copy) == dict.fromkeys(names, "pending") | {"last": "waiting"}


def test_both_offer_a_fresh_retry_of_the_root_whose_outputs_are_deleted(file, queue, mount, capfd):
    root = Site(queue).crawl(2, broken=[0])
    delete_completed(queue)
    [leaf] = queue.find_tasks("page 0")

    words = command_from_why(file, leaf.id, capfd)
    button = parse_qs(urlsplit(mount(queue, allow_changes=True).get("task", id=leaf.id).actions[0]).query)

    assert (words[1], words[3:]) == ("retry", [root, "--fresh"])
    assert (button["verb"], button["id"]) == (["fresh"], [root])
