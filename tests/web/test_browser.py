"""The page as a person uses it."""

import asyncio
from datetime import timedelta
from urllib.parse import quote

import attrs
import pytest
from selenium.webdriver import Keys

from durable_queue import BlockingQueue, MemoryQueueStorage, task
from tests.command.operate.test_trees import Site
from tests.helpers.platforms import needs_linux
from tests.helpers.support import Anything, Work
from tests.web.browser import Browser
from tests.web.support import failed_branch

pytestmark = needs_linux


@pytest.fixture(scope="module")
def chromium():
    with Browser() as browser:
        yield browser


@pytest.fixture
def browser(chromium, queue, mount, web):
    """Leaves the page before the servers end. An error of the script or a policy violation fails the test."""
    chromium.emulate()
    yield chromium
    chromium.get("about:blank")
    assert [entry for entry in chromium.get_log("browser") if entry["source"] != "network"] == []


def test_by_keyboard_a_failed_branch_is_found_explained_and_retried(browser, queue, file, web):
    failed_branch(queue)
    client = web(file, "--ask")
    browser.get(client.address)
    assert (browser.current_url, browser.value("document.cookie")) == (client.base, "")
    browser.see("#failures", "other · ConnectionError")
    browser.tab_to("header [href='./tasks']")
    browser.press(Keys.ENTER)
    browser.see("h1", "Tasks")
    assert browser.texts(".title")[:3] == ["notify", "publish", "upload"]
    browser.see("#throughput", "attempts/s")
    browser.see("#durations tr", "other 1 1")

    browser.tab_to(".states .cancelled")
    browser.press(Keys.ENTER)
    browser.see("h1", "Cancelled")
    browser.tab_to(".skip")
    browser.press(Keys.ENTER)
    browser.tab_to("[name=name]")
    browser.press("publish", Keys.ENTER)
    browser.until(lambda: browser.texts(".title") == ["publish"])
    browser.tab_to(".title")
    browser.press(Keys.ENTER)
    browser.see("#sentence", "because of upload, which failed")
    assert browser.texts("button.retry") == ["Retry from upload"]

    queue.pause()
    browser.tab_to("button.retry")
    browser.press(Keys.ENTER)
    browser.see("#notice", "Retried 1 task.")
    assert len(browser.texts(".node.completed")) == 2
    queue.resume()
    strokes = "[...document.querySelectorAll('.node .icon')].map(one => getComputedStyle(one).stroke)"
    browser.until(lambda: browser.value(strokes) == ["rgb(20, 117, 61)"] * 4)

    loaded = browser.value("performance.getEntriesByType('resource').map(one => one.name)")
    assert {name[: len(client.base)] for name in loaded} == {client.base}
    client.process.kill()
    browser.see("#problem", "The server does not answer.")


@pytest.mark.parametrize("width", [1280, 360])
@pytest.mark.long_after_first
def test_a_delayed_task_and_a_schedule_are_started_now(browser, queue, file, web, width):
    """S15.15."""
    delayed = queue.enqueue(Work(), name="reminder", delay=3600)
    queue.schedule("nightly", Work(), every=timedelta(days=1))
    queue.start()
    planned, client = queue.schedules(), web(file)
    browser.emulate(width, 640)
    browser.get(client.address)

    browser.get(f"{client.base}task?id={delayed}")
    browser.tab_to("button.startNow")
    browser.press(Keys.ENTER)
    browser.see("#notice", "The task no longer waits for its time.")
    browser.see("#status", "completed")
    assert browser.texts("button.startNow") == []

    browser.click("header [href='./schedules']")
    browser.see("button.runNow", "Run now")
    assert browser.value("document.documentElement.scrollWidth") <= width
    browser.click("button.runNow")
    browser.see("#notice", "Added an extra run.")
    browser.see("#status", "completed")
    assert (len(queue.get_tasks()), queue.schedules()) == (3, planned)


def test_an_update_keeps_focus_scroll_positions_and_what_is_open(browser, queue, mount):
    ids = failed_branch(queue)
    browser.emulate(360, 500)
    browser.get(f"{mount(queue, show_payloads=True).base}task?id={ids['upload']}")
    assert browser.value("document.querySelector('.graph').scrollLeft") > 0
    browser.tab_to(".node.cancelled")
    assert "987654321" not in browser.page_source
    browser.value("document.querySelector('#payload summary').click()")
    browser.see("#payload", "987654321")
    browser.value("scrollTo(0, 30), document.querySelector('.graph').scrollTo(77, 0)")

    queue.retry(ids["upload"], dependents=True)

    browser.see(".node:focus", "publish: completed")
    browser.see("#payload[open]", "receipt")
    assert browser.value("[scrollY, document.querySelector('.graph').scrollLeft]") == [30, 77]
    browser.click(".node.folded")
    browser.see("#fold", "photo 11")


@pytest.mark.parametrize("width", [1280, 360])
def test_the_error_of_a_failed_task_is_seen_before_its_graph(browser, queue, mount, width):
    def edge(selector, side):
        return browser.value("document.querySelector(arguments[0]).getBoundingClientRect()", selector)[side]

    ids = failed_branch(queue)
    base = mount(queue, show_payloads=True).base
    browser.emulate(width, 640)

    browser.get(f"{base}task?id={ids['upload']}")
    assert browser.texts("#attempts pre")[0] == "the secret host is down"
    assert edge("#attempts pre", "bottom") < min(edge("#graph", "top"), 640)

    # This task has no error of its own, and the graph leads to the cause.
    browser.get(f"{base}task?id={ids['publish']}")
    assert edge("#graph", "bottom") < edge("#attempts", "top")


def test_a_line_break_in_an_error_is_not_shown_as_an_escape(browser, queue, mount):
    async def fail(task, context):
        raise ValueError("two rows:\n  <i>3</i>\r\n  C:\\new\x1b")

    queue.register(Anything, fail)
    failed = queue.enqueue(Anything())
    queue.start()
    queue.drain()
    base = mount(queue, show_payloads=True).base

    browser.get(base)
    browser.see(".failure span.clipped")
    assert browser.texts(".failure span.clipped") == [r"two rows: <i>3</i> C:\new\x1b"]

    browser.get(f"{base}task?id={failed}")
    shown = browser.value("document.querySelector('#attempts pre').textContent")
    assert shown.splitlines() == ["two rows:", "  <i>3</i>", r"  C:\new\x1b"]


def test_a_live_list_keeps_typed_text_and_the_focused_row(browser, queue, mount):
    first = queue.enqueue(Work(), name="first")
    browser.get(f"{mount(queue, allow_changes=True).base}tasks?status=pending")
    browser.click("[name=group]")
    browser.press("half a wo")
    browser.tab_to(".title")

    queue.cancel(first)
    queue.enqueue(Work(), name="second")

    browser.see(".title", "second")
    assert browser.texts(".stale .title:focus") == ["first"]
    assert browser.value("document.querySelector('[name=group]').value") == "half a wo"
    browser.click("#all-hold")
    browser.click("button.hold")
    browser.see("#notice", "Held 1 task.")
    assert "done" not in browser.current_url


def test_progress_comes_from_another_process(browser, queue, file, web):
    async def encode(task, context):
        context.report_progress(0.5, "secret step")
        await asyncio.Event().wait()

    queue.register(Anything, encode)
    queue.enqueue(Anything())
    queue.start()
    browser.get(web(file, "--ask").address)
    browser.click("header [href='./tasks']")

    browser.see(".tasks", "50 %")
    assert "secret" not in browser.page_source


@pytest.mark.parametrize(("width", "scheme"), [(1280, "light"), (360, "dark")])
@pytest.mark.long_after_first
def test_the_overview_and_the_timeline_follow_a_tree_from_its_failure_to_its_end(
    browser, queue, file, web, width, scheme
):
    def drawn(selector):
        """Return the colours of the shapes that have an area and lie within the window."""
        shapes = browser.value(
            "[...document.querySelectorAll(arguments[0])]"
            ".map(one => [one.getBoundingClientRect(), getComputedStyle(one).fill])",
            selector,
        )
        return {fill for box, fill in shapes if box["width"] * box["height"] and box["right"] <= width}

    site, red = Site(queue), "rgb(192, 39, 45)" if scheme == "light" else "rgb(255, 138, 136)"
    queue.counts()
    browser.emulate(width, 700, scheme)
    browser.get(web(file).address)
    browser.see("#nothing", "No task is stored.")

    root = site.crawl(30, broken=[3], slow=[4])
    browser.see("#failures", "1 fetch · OSError")
    browser.see("#chart .legend", "28 completed 2 failed")
    assert drawn("#chart .bar.failed") == {red}
    browser.click("#activity [href^='./timeline']")
    browser.see("#chain", "page 3")
    assert drawn(".critical .attempt.failed") == {red}
    assert browser.value("document.documentElement.scrollWidth") <= width

    browser.click("header [href='./']")
    browser.click(".failure .button")
    browser.click("button.retry")
    browser.see("#failures", "No stored task has failed.")
    browser.click("#activity [href^='./timeline']")
    browser.see("#status", "waiting")
    queue.start()
    browser.see("#timeline", "29 completed")
    assert not drawn(".attempt.failed")
    queue.cancel(root)
    browser.see("#status", "cancelled")


def test_every_text_stays_text_and_fits_360_pixels(browser, mount):
    text = "=1+1\"'></title></svg><i id=x>{{7*7}}&lt;\x1b[31m\u202e/../?#" + "W" * 80
    shown = text.replace("\x1b", r"\x1b").replace("\u202e", r"\u202e")

    @attrs.frozen
    class Odd:
        task_type = text
        value: str = text

    async def fail(task, context):
        raise type(text, (Exception,), {})(text)

    @task
    def outer(value: int) -> int:
        return value

    ids = (f"{text}{number}" for number in range(99))
    with BlockingQueue(MemoryQueueStorage(), id_generator=ids.__next__) as queue:
        queue.register(Odd, fail)
        queue.register(outer)
        queue.pause()
        root = queue.enqueue(Odd(), name=text, group=text, deduplication_key=text)
        fan = queue.enqueue_all([Odd()] * 30, depends_on=[root])
        join = queue.enqueue(Odd(), depends_on=fan)
        later = queue.enqueue(outer.bind(outer.bind(1).output), delay=3600, name=text, group=text)
        queue.schedule(text, Odd(), every=timedelta(hours=1))
        queue.resume()
        queue.drain()
        base = mount(queue, allow_changes=True, show_payloads=True).base
        browser.emulate(360, 640, "dark")
        for page, selectors in {
            f"task?id={quote(root)}": [
                "title",
                "h1",
                "#sentence",
                ".node.failed",
                ".folded",
                "b",
                "pre",
                "dd",
            ],
            f"payload?id={quote(root)}": ["pre"],
            f"task?id={quote(text)}": ["#reason"],
            f"confirm?verb=retry&group={quote(text)}": [".callout"],
            "schedules": [".title"],
            "": [".failure .title", ".failure .clipped", "[id^=tree-]", "[id^=group-]"],
            f"timeline?id={quote(join)}": ["h1", ".critical .small", "[href$='#fold']"],
            f"timeline?id={quote(later)}": ["title", "h1", ".timeline .title"],
            f"confirm?verb=retry&error={quote(text)}": [".callout"],
            f"tasks?name={quote(text)}": [".title", "#durations"],
        }.items():
            browser.get(base + page)
            for selector in selectors:
                assert shown in "".join(browser.texts(selector)), (page, selector)
            assert browser.texts("i") == []
            assert not {"\x1b", "\u202e"} & set(browser.page_source)
            browser.value("document.querySelectorAll('details').forEach(one => one.open = true)")
            assert browser.value("document.documentElement.scrollWidth") <= 360, page
        assert browser.value("getComputedStyle(document.body).backgroundColor") == "rgb(15, 18, 24)"
        browser.get(base)
        browser.click(".failure .button")
        browser.click("button.retry")
        browser.see("#notice", "Retried 1 task.")
