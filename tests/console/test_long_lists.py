"""Each row of a long list can be reached, and a screen holds only one page of it."""

from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Page, expect  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .pages import browser, by_sdk, messages, page, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

COUNT = 101
"""One more than a page of a list that comes as a whole."""
QUOTAS = 201


def fill(client: sync.Client) -> None:
    client.admin.create_topic("wide", partitions=COUNT)
    with client.producer() as producer:
        producer.send("wide", b"late", partition=COUNT - 1)
    client.admin.set_offsets("all", "earliest", topics="wide")
    for number in range(COUNT - 1):
        client.admin.set_offsets(f"group-{number:03}", {("wide", 0): 0})
    for number in range(QUOTAS):
        client.admin.set_quota({"produce": 1e6}, user=f"user-{number:03}")


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        by_sdk(running, fill)
        yield running


@pytest.mark.parametrize(
    ("screen", "size", "footer", "first", "last"),
    [
        ("topics/wide/partitions", 100, "1 to 100 of 101 partitions", "0", "100"),
        ("groups", 100, "1 to 100 of 101 groups", "all", "group-099"),
        ("groups/all", 100, "1 to 100 of 101 partitions, by lag", "wide-100", "wide-99"),
        ("access/quotas", 200, "201 quotas", "user-000", "user-200"),
    ],
)
def test_the_last_row_is_on_the_next_page(
    page: Page,  # noqa: F811
    servers: LocalCluster,
    screen: str,
    size: int,
    footer: str,
    first: str,
    last: str,
) -> None:
    page.goto(url(servers, screen))
    rows = page.locator("tr.row")
    expect(rows).to_have_count(size)
    expect(page.get_by_text(footer)).to_be_visible()
    page.get_by_role("button", name="Next").click()
    expect(rows).to_have_count(1)
    expect(rows.locator("td").first).to_contain_text(last)
    page.get_by_role("button", name="Previous").click()
    expect(rows.locator("td").first).to_contain_text(first)
