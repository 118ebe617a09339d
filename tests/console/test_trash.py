"""The console says what a change deletes, and undeletes what is in the trash."""

import re

import pytest

from ottla.client.testing import cluster
from tests.cli.terminal import ottla

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, fill, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def test_a_deletion_is_explained_listed_and_undone(browser: Browser) -> None:  # noqa: F811
    def command(line: str) -> str:
        return by_sdk(servers, lambda _: ottla(line.replace(" --", f" --servers {servers.servers[0]} --", 1)))

    def change(setting: str, value: str) -> None:
        page.get_by_role("button", name=f"Change {setting}").click()
        dialog.get_by_label("Value").fill(value)
        dialog.get_by_role("button", name="Apply").click()

    messages: list[str] = []
    with cluster(offsets_topic_num_partitions=1) as servers, open_page(browser, messages, bypass_csp=True) as page:
        by_sdk(servers, fill)
        command("topic set orders protected=true --yes")
        dialog = page.get_by_role("dialog")
        page.goto(url(servers, "topics/orders/settings"))
        page.get_by_role("button", name="Delete", exact=True).click()
        expect(dialog.get_by_role("alert")).to_contain_text("is protected")
        expect(dialog.get_by_role("textbox")).to_have_count(0)
        dialog.get_by_role("button", name="Cancel").click()
        change("protected", "false")
        expect(dialog).to_have_count(0)

        change("retention.ms", "1")
        expect(dialog).to_contain_text("group billing (16)")
        dialog.get_by_role("button", name="Cancel").click()
        change("retention.ms", "86400000")
        expect(dialog).to_contain_text("No record of orders would go now")
        dialog.get_by_label("Type orders").fill("orders")
        dialog.get_by_role("button", name="Change the setting").click()
        expect(page.get_by_title("86400000")).to_be_visible()

        command("topic trim orders --to 1 -y")
        page.get_by_role("button", name="Delete", exact=True).click()
        for text in (
            f"Cluster: {page.locator('header .cluster').inner_text()}",
            "58 records",
            "billing (16)",
            "ottla topic undelete orders",
        ):
            expect(dialog).to_contain_text(text)
        dialog.get_by_label("Type orders").fill("orders")
        dialog.get_by_role("button", name="Delete the topic").click()
        page.get_by_role("link", name="Trash").click()
        expect(page.get_by_role("button", name="Undelete orders")).to_have_count(2)
        check_looks(page, "trash")
        for item, topic, records in (("(trimmed|lowered)", "orders-old", 3), ("deleted", "orders", 58)):
            page.get_by_role("button", name=re.compile(f"Undelete orders, {item}")).click()
            dialog.get_by_role("button", name="Undelete").dblclick()
            dialog.get_by_role("link", name=topic, exact=True).click()
            page.get_by_role("combobox", name="Show").select_option("500")
            expect(page.get_by_role("status")).to_contain_text(f"{records} records.")
            page.goto(url(servers, "trash"))
        command("config set trash.retention.ms=0 --yes")
        page.reload()
        expect(page.get_by_text("The trash is off")).to_be_visible()
    assert [each for each in messages if "status of 4" not in each] == []  # the refusal
