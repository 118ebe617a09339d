"""Charts in a real browser: their axes, and values by pointer and keyboard. The test supplies the history."""

import re
from datetime import UTC, datetime

import pytest

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, messages, page, servers, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]


def test_a_chart_has_axes_and_shows_its_values(browser, servers, messages):  # noqa: F811
    opened = open_page(browser, messages, timezone_id="UTC")
    opened.clock.set_fixed_time(datetime(2026, 1, 1, 12, 1, tzinfo=UTC))
    end_ms, series = 1_767_268_860_000, {"bytes_in": [*range(0, 17_800, 100), None, 35_000], "cpu": [0.25] * 180}
    history = {"start_ms": end_ms - 900_000, "end_ms": end_ms, "step_s": 5, "resolution_s": 5, "series": series}
    history |= {"partial": [index == 177 for index in range(180)], "lag_partial": [False] * 180, "unanswered": []}
    opened.route("**/v1/history/series*", lambda route: route.fulfill(json=history))
    opened.route("**/v1/history/events*", lambda route: route.fulfill(json={"events": [], "next": None}))
    opened.goto(url(servers, "overview"))
    plot = opened.get_by_role("slider", name="Bytes in")
    chart = opened.locator(".chart").filter(has=plot)
    expect(chart.locator(".values span")).to_have_text(["40 KB/s", "20 KB/s", "0 B/s"])
    expect(chart.locator(".times span")).to_have_text(["11:50 1 Jan", "11:55", "12:00"])
    expect(chart.locator(".line")).to_have_attribute("d", re.compile(r"^M0\.00,100\.00h0L.*M100\.00,12\.50h0$"))
    expect(chart.locator(".dot")).to_have_attribute("d", "M100,12.5h0")

    box = plot.bounding_box()
    plot.hover(position={"x": box["width"] * 90 / 179, "y": 10})
    expect(chart.locator(".tip")).to_have_text(
        re.compile(r"^(8\.9 KB/s at 1 Jan 11:53:30|9\.0 KB/s at 1 Jan 11:53:35)$")
    )
    opened.mouse.move(0, 0)
    expect(chart.locator(".tip")).to_have_count(0)

    plot.focus()
    for key, text in (
        ("ArrowRight", "35.0 KB/s at 1 Jan 12:01:00"),
        ("ArrowLeft", "no value at 1 Jan 12:00:55"),
        ("ArrowLeft", "17.7 KB/s (partial) at 1 Jan 12:00:50"),
        ("Home", "0 B/s at 1 Jan 11:46:05"),
        ("PageUp", "1.2 KB/s at 1 Jan 11:47:05"),
    ):
        opened.keyboard.press(key)
        expect(chart.locator(".tip")).to_have_text(text)
        expect(plot).to_have_attribute("aria-valuetext", text)
    check_looks(opened, "charts")
    opened.keyboard.press("Tab")
    expect(opened.locator(".tip")).to_have_text("25 % at 1 Jan 12:01:00")
    opened.close()


def test_the_first_screen_is_within_its_budget(page, servers):  # noqa: F811
    page.goto(url(servers, "overview"))
    expect(page.get_by_text("3 of 3")).to_be_visible()
    sizes = page.evaluate("performance.getEntries().map((each) => each.encodedBodySize ?? 0)")
    assert 10_000 < sum(sizes) <= 40_000
