"""The first screen of a team that has only the grant of its prefix."""

import pytest

from tests.teams.shared_cluster import PASSWORD, shared

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, url  # noqa: E402

__all__ = ["browser", "shared"]
pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def fill(client):
    with client.producer() as producer:
        for team in "ab":
            producer.send(f"{team}.orders", b"tea")
            client.admin.set_offsets(f"{team}.billing", "earliest", topics=f"{team}.orders")


def test_a_team_begins_with_its_own_topics_and_groups(shared, browser):
    by_sdk(shared.running, fill, token=shared.tokens["admin"])
    with open_page(browser, [], bypass_csp=True) as page:
        page.goto(url(shared.running, "overview"))
        page.get_by_label("User").fill("a")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("link", name="a.orders")).to_be_visible()
        expect(page.get_by_role("row").filter(has_text="a.billing")).to_contain_text("behind")
        expect(page.get_by_role("alert")).to_have_count(0)
        assert "b." not in page.inner_text("main")
        check_looks(page, "team")
        page.goto(url(shared.running, "streams"))
        expect(page.get_by_text("There are no applications among those that you may see.")).to_be_visible()
