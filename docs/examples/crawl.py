"""Counts the words of all pages that an index lists, and resumes after a crash. Needs httpx and pydantic.

python docs/examples/crawl.py https://example.com/sitemap.txt
"""

import sys
from urllib.parse import urlsplit

import httpx
from pydantic import BaseModel

from durable_queue import BlockingQueue, task


class Page(BaseModel):
    url: str
    words: int


@task(retries=3, timeout=30, max_concurrent=2, limit_by=lambda url: urlsplit(url).hostname)
def fetch(url: str) -> Page:
    return Page(url=url, words=len(httpx.get(url).raise_for_status().text.split()))


@task
def total(pages: list[Page]) -> int:
    return sum(page.words for page in pages)


@task
def crawl(index: str) -> int:
    pages = [fetch.bind(url).output for url in httpx.get(index).raise_for_status().text.split()]
    return total.bind(pages).output


index = sys.argv[1]
with BlockingQueue("crawl.db", tasks=[fetch, total, crawl], max_concurrent_tasks=8) as queue:
    print(queue.result(queue.enqueue(crawl.bind(index), key=index)))
