"""A screen has its parts in the same order, whichever response arrives first."""

import time
from functools import partial

import pytest

from tests.helpers.polling import DEADLINE_S

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .pages import browser, messages, page, servers, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

# For each screen: its headings, and two of its requests, each with something that its response adds.
SCREENS = {
    "overview": (
        ["Overview", "Lagging groups", "Busiest topics"],
        [("**/v1/cluster", "h2:text('Lagging groups')"), ("**/v1/topics?sort=*", "td a:text('logs')")],
    ),
    "groups/billing": (
        ["billing", "Events", "Partitions"],
        [("**/v1/groups/billing", "#partitions"), ("**/v1/history/events?*", ".events :is(li, p.soft)")],
    ),
}
HEADINGS = "main :is(h1, h2, .events p:first-child strong):not(.urgent ~ * *)"


@pytest.mark.quick_cases(screen=1)
@pytest.mark.parametrize("step", [1, -1], ids=["in order", "reversed"])
@pytest.mark.parametrize("screen", SCREENS)
def test_the_order_of_responses_does_not_move_parts(page, servers, screen, step):  # noqa: F811
    headings, requests = SCREENS[screen]
    held = {pattern: [] for pattern, _ in requests}

    def hold(pattern, route, _):
        if pattern in held:
            held[pattern].append(route)
        else:
            route.continue_()

    for pattern in held:
        page.route(pattern, partial(hold, pattern))
    page.clock.install()
    page.clock.pause_at(time.time() + DEADLINE_S)  # a later poll would render the screen again, and hide a wrong order
    page.goto(url(servers, screen))
    expect(page.get_by_role("heading", level=1)).to_have_text(headings[0])
    for pattern, added in requests[::step]:
        expect(page.locator(added)).to_have_count(0)
        for route in held.pop(pattern):
            route.continue_()
        expect(page.locator(added).first).to_be_visible()
        shown = page.locator(HEADINGS).all_inner_texts()
        assert shown == [each for each in headings if each in shown]
    assert shown == headings
