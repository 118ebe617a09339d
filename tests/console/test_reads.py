"""Every page with a slow, a failing and a hung node. The tests move the page's clock, and wait for no deadline."""

import re
from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, Page, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, fill, url  # noqa: E402
from .troubles import Node  # noqa: E402

__all__ = ["browser"]  # a fixture
pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

PAGES = {
    "overview": "1 of 1",
    "timeline?match=nothing": "No events match",
    "topics?match=nothing": "No topic matches",
    "topics/empty": "No records yet",
    "topics/orders?find=nothing": "No match was found",
    "topics/orders?record=0-20": "9007199254740993",
    "topics/empty/charts": "Times in",
    "topics/empty/flow": "No active producer",
    "topics/empty/clients": "No client has written",
    "topics/empty/partitions": "Add partitions",
    "topics/empty/groups": "No group reads",
    "topics/empty/settings": "retention.ms",
    "trash": "The trash is empty",
    "groups?match=nothing": "No group matches",
    "groups/billing": "Oldest unread",
    "groups/senders": "Dead letters",
    "schemas?match=nothing": "No subject matches",
    "schemas/notes-value": "schema id",
    "schemas/notes-value/check": "Insert the latest version",
    "connectors": "No connectors yet",
    "connectors/gone": "gone",
    "streams": "No streams applications yet",
    "streams/gone": "gone",
    "mirrors": "has no mirror",
    "nodes": "Automatic moves",
    "nodes/1": "Busiest partitions",
    "clients?match=nothing": "No client matches",
    "clients/metrics": "can report their own metrics",
    "clients/metrics/gone": "Client metrics",
    "access/users": "No users yet",
    "access/permissions": "No permissions yet",
    "access/tokens": "No tokens yet",
    "access/quotas": "No quotas yet",
    "access/refused": "records no refusals",
}
"""Each page, and a text that it shows once the node has answered."""
NOTHING = re.compile(
    r"^(No |None|Nothing|0 records|0 found)|\bnone$|is empty|has no |no group|no offsets", re.MULTILINE
)
"""What a page may say only while it is current."""
PAUSE_MS = 10_000


def prepare(client: sync.Client) -> None:
    fill(client)
    client.admin.create_topic("empty", partitions=1)
    with client.queue("logs", group="senders"):
        pass


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(offsets_topic_num_partitions=1) as running:
        by_sdk(running, prepare)
        yield running


@pytest.fixture(scope="module")
def shared_page(browser: Browser, servers: LocalCluster) -> Iterator[tuple[Page, Node]]:
    errors: list[str] = []
    with open_page(browser, [], bypass_csp=True) as page:  # Chromium writes each failed request on its console
        page.on("pageerror", lambda error: errors.append(str(error)))
        schemas = f"http://{servers.servers[0]}/subjects/notes-value/versions"
        assert page.request.post(schemas, data={"schema": '"string"'}).ok
        page.clock.install()
        yield page, Node(page)
    assert errors == []


def leave(page: Page, node: Node, servers: LocalCluster) -> None:
    """Show a page that no test begins with, and that shares no read with one."""
    node.answer()
    page.goto(url(servers, "topics/logs/flow"))
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # which repeats all reads at once
    expect(page.locator("figure")).to_be_visible()
    expect(page.locator(".banner")).to_have_count(0)


def says_nothing_is_there(page: Page) -> list[str]:
    text = page.inner_text("main")
    return [line for line in text.splitlines() if NOTHING.search(line)]


def pass_time_until_visible(page: Page, selector: str) -> None:
    """A request that is on its way when the node fails may still succeed, so the time that is needed varies."""
    for _ in range(100):
        if page.locator(selector).first.is_visible():
            return
        page.clock.fast_forward(PAUSE_MS)
    expect(page.locator(selector).first).to_be_visible()


@pytest.mark.quick_cases(screen=12)
@pytest.mark.parametrize("screen", PAGES)
def test_a_page_says_only_what_it_knows(shared_page: tuple[Page, Node], servers: LocalCluster, screen: str) -> None:
    page, node = shared_page
    main = page.locator("main")
    leave(page, node, servers)

    node.hang()  # at first, a hung node is only slow
    page.goto(url(servers, screen))
    expect(page.locator("figure")).to_have_count(0)
    node.wait_for_request()
    assert says_nothing_is_there(page) == []
    pass_time_until_visible(page, "main [role=alert]:has-text('does not answer')")
    assert says_nothing_is_there(page) == []
    node.answer()  # a late response still counts
    expect(main.get_by_text(PAGES[screen]).first).to_be_visible()

    node.hang()
    pass_time_until_visible(page, ".banner")
    expect(page.locator(".banner")).to_contain_text("This page is out of date")
    expect(main).to_have_class("outdated")
    expect(page.locator("main :is(.empty, .none):visible")).to_have_count(0)

    leave(page, node, servers)
    node.fail()
    page.goto(url(servers, screen))
    expect(main.get_by_role("alert").first).to_contain_text(Node.FAILURE)
    assert says_nothing_is_there(page) == []


def test_a_part_whose_request_fails_is_outdated_until_it_succeeds(shared_page, servers) -> None:
    page, node = shared_page
    leave(page, node, servers)
    page.goto(url(servers, "overview"))
    figure = page.get_by_text("1 of 1")
    expect(figure).to_be_visible()
    node.fail("v1/cluster")
    pass_time_until_visible(page, "main [role=alert]:has-text('Out of date since')")
    expect(figure).to_have_css("text-decoration-line", "line-through")
    expect(page.get_by_text("No problems")).to_be_hidden()
    node.fail()
    pass_time_until_visible(page, ".banner")
    check_looks(page, "outdated")
    node.answer()
    pass_time_until_visible(page, "main:not(.outdated) div:not(.outdated) > .problems")
    expect(figure).to_have_css("text-decoration-line", "none")


def test_the_overview_only_presents_the_problems_of_the_nodes(shared_page, servers) -> None:
    page, node = shared_page
    leave(page, node, servers)
    found = page.request.get(f"http://{servers.servers[0]}/v1/cluster").json()
    problem = {"code": "X", "severity": "error", "hint": "", "about": ""}
    failed = problem | {"subject": "connector:logs", "text": "It fails.", "facts": {"workers": "pay"}}
    others = [problem | {"subject": "quorum", "text": f"Number {number}.", "facts": {}} for number in range(6)]
    found |= {"problems": [failed, *others], "problem_count": 7, "advice": [], "unexamined": []}
    found["partitions"]["leaderless"] = None
    event = {"time_ms": 2**41, "kind": "connector_failed", "resource": "connector:pay/logs", "text": "", "omitted": 0}
    page.route("**/v1/cluster", lambda route: route.fulfill(json=found))
    page.route("**/v1/history/events*", lambda route: route.fulfill(json={"events": [event], "next": None}))
    try:
        page.goto(url(servers, "overview"))
        problems = page.get_by_role("region", name="Problems")
        expect(problems.locator(".finding:visible")).to_contain_text(["It fails.", *(f"Number {n}." for n in range(4))])
        expect(problems).to_contain_text("2 more problems")
        expect(page.locator(".facts > div").filter(has_text="Offline partitions").locator("dd > span")).to_have_text(
            "unknown"
        )
        for scope in (problems, page.get_by_role("region", name="Events")):
            link = scope.get_by_role("link", name="connector logs")
            expect(link).to_have_attribute("href", re.compile(r"^#/connectors/logs\?group=pay(&|$)"))
        found |= {"problems": [], "problem_count": 0, "unexamined": ["connectors"]}
        expect(problems).to_have_text("No problems so far. Not examined yet: connectors.")
    finally:
        page.unroute("**/v1/cluster")
        page.unroute("**/v1/history/events*")


def test_only_the_stuck_partition_of_a_consumer_can_be_skipped(shared_page, servers) -> None:
    page, node = shared_page
    leave(page, node, servers)
    found = page.request.get(f"http://{servers.servers[0]}/v1/groups/billing").json()
    found["members"] = [{"member": "m", "client": "shop", "host": "10.0.0.9", "partitions": []}]
    for row in found["partitions"]:
        is_stuck = row["partition"] == 2
        row["progress"] |= {"status": "stuck" if is_stuck else "behind", "waits_for_member": not is_stuck, "first": 15}
    with page.route("**/v1/groups/billing", lambda route: route.fulfill(json=found)):
        page.goto(url(servers, "groups/billing"))
        expect(page.get_by_text("waits for its consumer")).to_have_count(2)
        expect(page.get_by_role("button", name="Skip")).to_have_accessible_name("Skip one record of orders-2")


def test_a_request_that_is_never_answered_is_repeated(shared_page, servers) -> None:
    page, node = shared_page
    leave(page, node, servers)
    node.hang("v1/trash")
    page.goto(url(servers, "trash"))
    node.wait_for_request()
    node.answer(loses_requests=True)
    pass_time_until_visible(page, "text=The trash is empty")


def test_a_page_of_what_is_gone_has_no_buttons(shared_page, servers) -> None:
    page, node = shared_page
    leave(page, node, servers)
    by_sdk(servers, lambda client: client.admin.create_topic("brief", partitions=1))
    page.goto(url(servers, "topics/brief"))
    expect(page.get_by_text("No records yet")).to_be_visible()
    by_sdk(servers, lambda client: client.admin.delete_topic("brief"))
    pass_time_until_visible(page, "main [role=alert]:has-text('brief')")
    expect(page.locator("main button")).to_have_count(0)
    by_sdk(servers, lambda client: client.admin.undelete_topic("brief"))  # another test needs an empty trash

    page.goto(url(servers, "groups/100%"))
    expect(page.get_by_role("heading", level=1)).to_have_text("100%")
    expect(page.locator("main").get_by_role("alert")).to_contain_text("100%")
    expect(page.locator("main button")).to_have_count(0)
