"""Parents and children on the pages."""

import pytest

from durable_queue import task
from tests.command.operate.support import FUTURE
from tests.command.operate.test_trees import KEY, Site
from tests.helpers.lost_outputs import delete_completed
from tests.helpers.support import Work


@pytest.fixture
def site(queue):
    return Site(queue)


def test_a_root_is_found_by_its_key_and_above_its_children(site, mount):
    root = site.crawl(60, slow=range(10))
    client = mount(site.queue, show_payloads=True)
    assert client.get("tasks", name=KEY).headers["Location"] == f"./task?id={root}"
    assert f"Above these: crawl {root[-8:]} waiting for 11 of 61 children" in client.get("tasks").text
    assert "Children 50 completed, 11 unfinished" in client.get("task", id=root).text
    payload = client.get("payload", id=root).text
    assert (KEY in payload, "Result" in payload) == (True, False)


def test_the_buttons_of_a_failed_tree(site, mount):
    root = site.crawl(4, broken=[0], slow=[1, 2])
    client = mount(site.queue, allow_changes=True)
    [leaf] = site.queue.find_tasks("page 0")
    assert f"Retry from crawl {root[-8:]} Retry " in client.get("task", id=leaf.id).text
    _, cancel = client.get("task", id=root).actions
    assert "Cancelled 2 tasks." in client.get(client.post(cancel).headers["Location"]).text

    delete_completed(site.queue)
    site.slow = set()
    [fresh] = client.get("task", id=leaf.id).actions
    assert client.post(fresh).status == 303
    assert site.result(root) == 4


def test_a_hit_of_the_cache_is_marked_in_the_list_and_on_its_page(queue, mount):
    @task(cache="arguments")
    def square(number: int) -> int:
        return number * number

    queue.register(square)
    queue.start()
    queue.result(ran := queue.enqueue(square.bind(3)))
    queue.result(hit := queue.enqueue(square.bind(3)))
    client = mount(queue)

    assert client.get("tasks").text.count("cached or already done") == 1
    assert "cached or already done" in client.get("task", id=hit).text
    assert "cached or already done" not in client.get("task", id=ran).text


def test_groups_are_listed_with_their_progress_page_by_page(queue, mount, monkeypatch):
    """S15.13."""
    monkeypatch.setattr("durable_queue.web._pages.PAGE_SIZE", 2)
    ids = [queue.enqueue(Work(), group=group) for group in ("c", "<b>", "a", "a", None)]
    queue.cancel(ids[2])
    client = mount(queue)
    page = client.get("groups")
    assert page.names == ["<b>", "a"]
    assert "a 0 of 2 1 cancelled, 1 unfinished" in page.text
    assert client.get(*page.find('id="next"[^>]*href="([^"]*)')).names == ["c"]
    with pytest.raises(ValueError, match="limit"):
        queue.groups(limit=0)


def test_the_page_of_an_input_repairs_the_whole_call(site, mount):
    root = site.crawl(4, broken=[0, 1], as_inputs=True)
    client = mount(site.queue, allow_changes=True)
    assert "Inputs 2 completed, 2 failed" in client.get("task", id=root).text
    page = client.get("task", id=site.queue.find_tasks("page 0")[0].id)
    assert f"Input of total {root[-8:]}" in page.text
    client.post(page.actions[0])
    assert site.result(root) == 4


@pytest.mark.parametrize("as_inputs", [False, True])
def test_a_change_to_all_reaches_a_tree_through_its_root(site, mount, as_inputs):
    """A leaf with a hold or a cancellation of its own would stay behind when the root goes on."""
    root = site.crawl(3, slow=range(3), tolerant=True, as_inputs=as_inputs)
    client, count = mount(site.queue, allow_changes=True), 4 if as_inputs else 5
    assert client.change_all("hold").headers["Location"].endswith(f"count={count}")
    page = client.get("task", id=site.queue.find_tasks("page 0")[0].id)
    assert f"Release {'total' if as_inputs else 'crawl'} {root[-8:]}" in page.text
    client.post(page.actions[0])
    assert not site.queue.get_tasks(only_held=True)

    for verb in ("hold", "release", "cancel", "retry"):
        assert client.change_all(verb).headers["Location"].endswith(f"count={count}"), verb
    pages = site.queue.get_tasks(type="fetch")
    assert {(one.status.value, one.held, one.next_attempt_at) for one in pages} == {
        ("pending", False, FUTURE)
    }
