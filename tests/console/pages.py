"""A cluster with sample data, and a browser page that shows its console."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import Browser, Locator, Page

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .browser import chromium, open_page

EXACT = '{"id": 9007199254740993, "state": "paid", "total": 1.10}'
MARKUP = '<img src=x onerror="document.title=1">\u202etxt'


def by_sdk[T](servers: LocalCluster, work: Callable[[sync.Client], T], **login: str) -> T:
    """Return what ``work`` returns. It runs in another thread, since playwright's event loop runs in this one."""

    def run() -> T:
        with sync.connect(servers, **login) as client:
            return work(client)

    with ThreadPoolExecutor(1) as threads:
        return threads.submit(run).result()


def fill(client: sync.Client) -> None:
    client.admin.create_topic("orders", partitions=3)
    client.admin.create_topic("logs")
    with client.producer() as producer:
        for number in range(60):
            producer.send("orders", b"tea", key=str(number).encode(), partition=number % 3)
        producer.send("orders", EXACT.encode(), key=b"1042", partition=0)
        producer.send("logs", MARKUP.encode(), key=MARKUP.encode(), headers={MARKUP: MARKUP.encode()})
    client.admin.set_offsets("billing", {("orders", number): 15 for number in range(3)})


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        by_sdk(running, fill)
        yield running


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def messages() -> Iterator[list[str]]:
    found: list[str] = []
    yield found
    assert found == []


@pytest.fixture
def page(browser: Browser, messages: list[str]) -> Iterator[Page]:
    opened = open_page(browser, messages)
    yield opened
    opened.close()


def url(servers: LocalCluster, screen: str) -> str:
    return f"http://{next(iter(servers))}/#/{screen}"


def find(page: Page, terms: str) -> None:
    page.get_by_label("Find").fill(terms)
    page.get_by_label("Find").press("Enter")


def open_record(page: Page) -> Locator:
    return page.get_by_role("region", name="Record", exact=True)
