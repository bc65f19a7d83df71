"""The list of jobs in docs/how-to/desktop-programs.md, in a real window."""

from tests.helpers.platforms import needs_linux
from tests.helpers.waiting import until
from tests.integrations.desktop.programs import Program

pytestmark = needs_linux


class Jobs(Program):
    driver = "tests.integrations.desktop.job_list_driver"

    def lists(self, *rows):
        until(lambda: self.do("look"), lambda seen: seen == list(rows))


def test_the_list_follows_the_queue_and_keeps_its_selection(tmp_path, display):
    with Jobs("jobs.db", tmp_path, DISPLAY=display) as jobs:
        jobs.do("add", "A")
        jobs.do("add", "B")
        jobs.lists("B: pending", "A: 40%")

        jobs.do("select", 0)
        jobs.do("add", "C")
        jobs.lists("C: pending", "B: pending", "A: 40%")
        jobs.do("for_selection", "cancel")
        jobs.do("release")
        jobs.lists("C: completed", "B: cancelled", "A: completed")

        jobs.do("for_selection", "delete")
        jobs.lists("C: completed", "A: completed")
