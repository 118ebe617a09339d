"""The live view of records: many pages, pages that nobody sees, and large batches."""

import pytest

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .pages import browser, by_sdk, messages, page, servers, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

HIDE = """(hidden) => {
  Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
  document.dispatchEvent(new Event('visibilitychange'));
}"""
"""A browser without windows never hides a page."""
MANY = 7
"""Browsers open six connections to a server."""


def write(servers, topic, values):  # noqa: F811
    def work(client):
        with client.producer() as producer:
            producer.send_columns(topic, values=values)

    by_sdk(servers, work)


def make(servers, topic):  # noqa: F811
    by_sdk(servers, lambda client: client.admin.create_topic(topic, partitions=1))
    write(servers, topic, [b"first"])


def go_live(opened, servers, topic):  # noqa: F811
    opened.goto(url(servers, f"topics/{topic}"))
    expect(opened.get_by_role("row")).to_have_count(2)
    with opened.expect_response(lambda response: "after=" in response.url):
        opened.get_by_role("button", name="Go live").click()


@pytest.mark.nightly
def test_a_page_that_nobody_sees_keeps_no_connection_and_misses_nothing(browser, servers, messages):  # noqa: F811
    make(servers, "seen")
    context = browser.new_context()
    pages = []
    for _ in range(MANY):
        pages.append(open_page(context, messages))
        go_live(pages[-1], servers, "seen")
        pages[-1].evaluate(HIDE, True)
    last = open_page(context, messages)
    last.goto(url(servers, "topics/seen"))
    expect(last.get_by_role("row")).to_have_count(2)
    write(servers, "seen", [b"while hidden"])
    pages[0].evaluate(HIDE, False)
    expect(pages[0].get_by_role("row")).to_have_count(3)
    context.close()


def test_a_large_batch_is_there_in_its_order(page, servers):  # noqa: F811
    make(servers, "burst")
    go_live(page, servers, "burst")
    write(servers, "burst", [b"%d" % number for number in range(5_000)])
    expect(page.get_by_text("1,000 records. 4,001 older ones were left out.")).to_be_visible()
    rows = page.get_by_role("row")
    shown = [rows.nth(number).inner_text().split()[-1] for number in (1, 2, 3)]
    assert shown == ["4999", "4998", "4997"]
