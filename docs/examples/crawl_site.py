"""Fetches each page of a site once, and resumes after a crash. Needs httpx.

python docs/examples/crawl_site.py https://example.com/
"""

import re
import sys
from urllib.parse import urljoin, urlsplit

import httpx

from durable_queue import BlockingQueue, TaskContext, TaskStatus, task


@task(retries=3, timeout=30)
def visit(url: str) -> None:
    for link in re.findall(r'href="([^"#]+)', httpx.get(url).raise_for_status().text):
        target = urljoin(url, link)
        if urlsplit(target)[:2] == urlsplit(url)[:2]:
            TaskContext.current().spawn(visit.bind(target), key=target)


start = sys.argv[1]
with BlockingQueue("site.db", tasks=[visit], max_concurrent_tasks=4) as queue:
    queue.enqueue(visit.bind(start), key=start, group=start)
    counts = queue.wait_group(start)
    print(f"{counts[TaskStatus.COMPLETED]} pages, {counts[TaskStatus.FAILED]} failed")
