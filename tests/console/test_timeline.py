"""History and the timeline in a real browser: of two recorded days, and of incidents that the test causes."""

import math
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import expect  # noqa: E402

from ottla.broker.history.frames import key_of  # noqa: E402
from ottla.broker.history.rollup import OwnFiles, Sample, SeriesWriter  # noqa: E402
from ottla.broker.history.store import HistoryStore  # noqa: E402
from ottla.broker.history.tiers import GROUP, NODE, TOPIC  # noqa: E402
from ottla.broker.history.timeline import write_events  # noqa: E402
from ottla.client.testing import LocalCluster, cluster  # noqa: E402
from ottla.log.environment.storage import SystemStorage  # noqa: E402
from ottla.protocol.history import Event  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import MARKUP, browser, by_sdk, fill, messages, page, url  # noqa: E402, F401

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

OUTAGE_AGE_S, FLOOD_AGE_S = 30 * 3_600, 10 * 3_600


@pytest.fixture(scope="module")
def now_s() -> int:
    return int(time.time()) // 60 * 60


def record_two_days(path: Path, node: int, now_s: int) -> None:
    """Node 2 is down for two hours. Later, `logs` is flooded for 20 minutes, and `billing` falls behind."""
    outage_s, flood_s = now_s - OUTAGE_AGE_S, now_s - FLOOD_AGE_S
    shutil.rmtree(path / "history")
    files = OwnFiles(node)
    writers = [SeriesWriter(kind, files) for kind in (NODE, TOPIC, GROUP)]
    for time_s in range(now_s - 2 * 86_400, now_s - 60, 60):
        is_down, flood = outage_s <= time_s < outage_s + 7_200, 9e5 * (flood_s <= time_s < flood_s + 1_200)
        if is_down and node == 2:
            continue
        rate, behind_s = 1e5 * (1.2 + math.sin(time_s / 13_751)), (time_s - flood_s) * (0 < time_s - flood_s < 9_000)
        lag, cpu = 40 * behind_s * (node == 1), (rate + flood) / 2e6
        own = (
            rate + flood,
            rate / 100,
            rate,
            rate / 900,
            4 + flood / 2e4,
            cpu,
            0.4,
            4 * is_down,
            0,
            behind_s,
            0,
            lag,
            lag,
        )
        topics = {key_of("orders"): (rate, rate / 100, rate), key_of("logs"): (flood, flood / 100, 0)}
        groups = {key_of("billing"): (lag, behind_s, 0, 0 if lag else 40)} if node == 1 else {}
        ranked = {"bytes_in": {"orders": rate, "logs": flood}, "lag": {"billing": lag}}
        for writer, rows in zip(writers, ({key_of(""): own}, topics, groups), strict=True):
            list(writer.add(Sample(time_s, 60, 3, rows, {} if key_of("") not in rows else ranked), 1))
    if node == 1:
        failure = Event(1000 * outage_s, 1, "node_failed", "node:2", "n2 failed: it stopped sending heartbeats.")
        write_events(files, [failure, Event(1000 * flood_s, 1, "rebalance", "group:billing", f"{MARKUP} timed out.")])
    HistoryStore(SystemStorage(), path, node).append(files.take())


@pytest.fixture(scope="module")
def servers(now_s) -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        by_sdk(running, fill)
        for number in (1, 2, 3):
            running.kill(number)
            record_two_days(running._directory / f"n{number}", number, now_s)
            running.start(number)
        yield running


@pytest.mark.nightly
def test_a_past_incident_is_found_and_followed(page, servers, now_s):  # noqa: F811
    flood_s = now_s - FLOOD_AGE_S
    page.goto(url(servers, "overview"))
    events = page.get_by_role("region", name="Events")
    expect(events).to_contain_text("Earlier incidents")
    check_looks(page, "history-overview")
    page.get_by_label("Range", exact=True).select_option("7d")
    expect(page).to_have_url(url(servers, "overview?range=7d"))
    plot = page.get_by_role("slider", name="Bytes in")
    # The outage is at 82 % of the week, give or take a step.
    expect(plot.locator(".partial")).to_have_attribute("d", re.compile(r"M8[12]\."))
    expect(plot.locator(".mark.bad")).to_have_attribute("d", re.compile(r"M8[12]\.\d+,0V100"))
    expect(page.locator(".times span").first).to_have_text(re.compile(r"^\d+ \w+$"))
    check_looks(page, "history-week")

    box = plot.bounding_box()
    plot.click(position={"x": box["width"] * (1 - (now_s - flood_s - 3_600) / (7 * 86_400)), "y": 20})
    expect(page).to_have_url(re.compile(r"range=1h&until=\d+$"))
    expect(page.locator(".facts > div").filter(has_text="Time behind")).to_contain_text(re.compile(r"\d (min|h) peak"))
    page.go_back()
    events.get_by_role("listitem").filter(has_text="Rebalance").get_by_role("link").first.click()
    expect(page).to_have_url(url(servers, f"overview?range=1h&until={1000 * (flood_s + 1_800)}"))
    expect(events.get_by_role("listitem").first).to_contain_text(f"{MARKUP} timed out.".replace("\u202e", "\ufffd"))
    expect(page.get_by_text("Each step of 1 min")).to_be_visible()
    check_looks(page, "history-hour")

    page.get_by_role("link", name="Timeline").click()
    page.get_by_role("link", name="logs", exact=True).click()
    expect(page).to_have_url(re.compile(r"topics/logs/charts\?range=1h&until="))
    page.reload()
    expect(page.locator(".facts > div").filter(has_text="Bytes in").first).to_contain_text("2.7 MB/s highest mean")
    check_looks(page, "history-topic")
    page.get_by_role("button", name="Now").click()
    expect(page).to_have_url(url(servers, "topics/logs/charts?range=1h"))
    assert page.title() != "1"


def test_the_timeline_has_filters(page, servers):  # noqa: F811
    by_sdk(servers, lambda client: client.admin.alter_topic_config("orders", {"retention.ms": 123_456_789}))
    page.goto(url(servers, "timeline"))
    rows = page.locator("table.timeline tbody tr")
    expect(rows.filter(has_text="retention.ms: none -> 123456789")).to_have_count(1, timeout=60_000)
    expect(page.get_by_role("slider", name="billing")).to_be_visible()
    check_looks(page, "timeline")
    page.get_by_label("Type").select_option("incidents")
    page.get_by_label("Filter").fill("sending heartbeats.")
    expect(page).to_have_url(url(servers, "timeline?type=incidents&match=sending+heartbeats."))
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("Node failed")
    page.get_by_label("Range", exact=True).select_option("24h")
    expect(page.get_by_text("No events match")).to_be_visible()
