"""Links, reload, back and forward: an address always shows the same."""

import pytest

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .pages import browser, by_sdk, find, messages, page, servers, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def rows(opened):
    expect(opened.get_by_role("row")).not_to_have_count(0)
    return opened.get_by_role("row").all_inner_texts()


def test_an_address_shows_the_same_rows_to_everybody(browser, page, servers, messages):  # noqa: F811
    page.goto(url(servers, "topics/orders"))
    page.get_by_label("Partition").select_option("1")
    expect(page.get_by_role("row")).to_have_count(21)
    find(page, "58")
    expect(page).to_have_url(url(servers, "topics/orders?partition=1&find=58"))
    expect(page.get_by_role("row")).to_have_count(2)
    found = rows(page)
    page.reload()
    expect(page.get_by_role("row")).to_have_count(2)
    assert rows(page) == found
    colleague = open_page(browser, messages)
    colleague.goto(page.url)
    expect(colleague.get_by_role("row")).to_have_count(2)
    assert rows(colleague) == found
    colleague.close()
    page.get_by_role("link", name="Groups").first.click()
    expect(page.get_by_role("heading", name="Groups", exact=True)).to_be_visible()
    page.go_back()
    expect(page.get_by_role("row")).to_have_count(2)
    assert rows(page) == found
    page.go_forward()
    expect(page.get_by_role("heading", name="Groups", exact=True)).to_be_visible()


def test_a_record_that_was_sent_is_not_sent_again(page, servers):  # noqa: F811
    by_sdk(servers, lambda client: client.admin.create_topic("once", partitions=1))
    page.goto(url(servers, "topics/once"))
    page.get_by_role("button", name="Produce").click()
    page.get_by_label("Value (text)").fill('{"id": 1}')
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.get_by_role("dialog").get_by_role("status")).to_contain_text("Sent: partition")
    page.reload()
    expect(page.get_by_role("row")).to_have_count(2)
    page.go_back()
    page.go_forward()
    expect(page.get_by_role("row")).to_have_count(2)
