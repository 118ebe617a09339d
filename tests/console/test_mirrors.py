"""The screen of mirrors."""

import pytest

from ottla.client.testing import cluster
from ottla.protocol.mirror_state import Notice
from ottla.protocol.sites import Site
from tests.mirror.states import behind, running, store, store_role

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import MARKUP, browser, messages, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

SHOWN = MARKUP.replace("\u202e", "\\u202e")


def test_a_mirror_is_shown_with_its_topics_and_notices(browser: Browser, messages: list[str]) -> None:  # noqa: F811
    with cluster() as servers, open_page(browser, messages, bypass_csp=True) as page:  # for axe
        screen = page.get_by_role("navigation").get_by_role("link", name="Mirrors")
        page.goto(url(servers, "mirrors"))
        expect(page.get_by_text("This cluster has no mirror")).to_be_visible()
        expect(screen).to_have_count(0)

        topics = {f"shop.{number:04}": behind(number) for number in range(10_000)} | {"orders": behind(20_000, MARKUP)}
        notices = (Notice(f"The group {MARKUP} is not copied.", "Leave it out.", blocks=True), Notice("No quota."))
        store(servers, running(source=MARKUP, topics=topics, notices=notices))
        store_role(servers, Site(role="standby", term=3, peer_id=MARKUP))
        page.goto(url(servers, "overview"))
        page.reload()
        expect(page.locator("header .role")).to_have_text("standby, term 3")
        screen.click()
        rows = page.locator("tr.row")
        expect(rows).to_have_count(100)
        expect(page.locator(".facts dd")).to_have_text(["running", "0 s", "0 s", "0"])
        expect(page.locator(".note.bad")).to_have_text(f"Problem: The group {SHOWN} is not copied. Leave it out.")
        expect(rows.first.locator("td")).to_have_text(["orders", SHOWN, "1", "20,000"])
        expect(page.locator("main img")).to_have_count(0)
        expect(page.get_by_text("10,001 topics")).to_be_visible()
        page.get_by_role("button", name="Next").click()
        expect(rows.first).to_contain_text("shop.0099")
        page.get_by_role("button", name="Offsets behind").click()
        expect(rows.nth(1)).to_contain_text("shop.9999")
        page.get_by_label("Filter topics").fill("shop.999")
        expect(rows).to_have_count(10)
        check_looks(page, "mirrors")
