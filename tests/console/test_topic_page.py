"""The topic's page: its one query in the address, its room for records, and the record beside the list."""

import json
import re
import time
from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Locator, Page, expect  # noqa: E402

from .browser import CHROMIUM  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk, find, messages, open_record, page, url  # noqa: E402
from .troubles import Node  # noqa: E402

__all__ = ["browser", "messages", "page"]  # fixtures
pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

KEY = "customer-0000123{:02}"
REREAD = "document.dispatchEvent(new Event('visibilitychange'))"


def order(number: int) -> bytes:
    return json.dumps({"total": number, "to": {"a.b": f"town {number}"}, "paid": True, "7": [2**53 + 1]}).encode()


def prepare(client: sync.Client) -> None:
    for topic in ("orders", "archived-orders", "dlq.orders"):
        client.admin.create_topic(topic, partitions=1)
    now_ms = int(time.time() * 1000)
    with client.producer(key=str) as producer:
        for number in range(60):  # one each hour, and the last one half an hour ago
            at_ms = now_ms - 1_800_000 - (59 - number) * 3_600_000
            producer.send("orders", order(number), key=KEY.format(number), timestamp_ms=at_ms)


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        by_sdk(running, prepare)
        yield running


def write(servers: LocalCluster, topic: str, *keys: object, value: bytes = b"tea") -> None:
    def work(client: sync.Client) -> None:
        with client.producer(key=str) as producer:
            for key in keys:
                producer.send(topic, value, key=str(key))

    by_sdk(servers, work)


def keys(page: Page) -> Locator:
    return page.locator("td.key")


def test_a_laptop_shows_18_records_with_their_whole_keys(page: Page, servers: LocalCluster) -> None:
    page.set_viewport_size({"width": 1366, "height": 768})
    page.goto(url(servers, "topics/orders?record=0-59"))
    expect(open_record(page)).to_contain_text("town 59")
    expect(page.locator("tr.row").nth(17)).to_be_in_viewport(ratio=1)
    assert keys(page).first.evaluate("cell => cell.scrollWidth <= cell.clientWidth")
    assert page.locator("main").bounding_box()["width"] == 1366
    expect(page.locator(".chart")).to_have_count(0)
    name = page.request.get(f"http://{servers.servers[0]}/v1/cluster").json()["name"]
    expect(page.locator("header .cluster")).to_have_text(name)


def test_a_record_is_a_tree_and_keys_lead_to_its_neighbours(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics/orders"))
    expect(keys(page).first).to_have_text(KEY.format(59))
    for key, number in (("j", 59), ("ArrowDown", 58), ("j", 57), ("k", 58), ("ArrowUp", 59), ("k", 59)):
        page.keyboard.press(key)
        expect(page).to_have_url(url(servers, f"topics/orders?record=0-{number}"))
        expect(open_record(page)).to_contain_text(KEY.format(number))
    tree = open_record(page).locator(".tree")
    expect(tree.locator(".name")).to_have_text(['"total"', '"to"', '"a.b"', '"paid"', '"7"'])
    values = tree.locator(".numeral, .string, .literal")
    expect(values).to_have_text(["59", '"town 59"', "true", "9007199254740993"])
    assert len(set(values.evaluate_all("all => all.map(each => getComputedStyle(each).color)"))) == 3
    tree.get_by_text('"to"').click()
    expect(tree.get_by_text("town")).to_have_count(0)
    page.keyboard.press("Escape")
    expect(open_record(page)).to_have_count(0)


def test_a_link_has_the_search_the_columns_and_the_record(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics/orders"))
    find(page, ".total>=2 .total<4")
    expect(keys(page)).to_have_text([KEY.format(3), KEY.format(2)])
    keys(page).last.click()
    for path in (".total", ".to.a%2eb", ".7.0"):
        page.get_by_role("button", name=f"Column {path}", exact=True).click()
    page.reload()
    expect(page.locator("tr.selected td.field")).to_have_text(["2", '"town 2"', "9007199254740993"])
    expect(page.get_by_role("status")).to_contain_text("2 found in 60 records")
    expect(open_record(page)).to_contain_text(KEY.format(2))
    check_looks(page, "record-with-columns")
    page.get_by_role("button", name="Remove the column .total").click()
    expect(page.locator("th.field")).to_have_count(2)

    page.goto(url(servers, "topics/orders?record=0-1"))  # which is not among the newest 50
    expect(open_record(page)).to_contain_text("town 1")


def test_a_field_beyond_the_cut_is_not_shown_as_absent(page: Page, servers: LocalCluster) -> None:
    write(servers, "long", "a", value=json.dumps({"first": 1, "text": "x" * 5_000, "last": 2}).encode())
    page.goto(url(servers, "topics/long?columns=.first,.last&record=0-0"))
    expect(page.locator("td.field")).to_have_text(["1", "cut off"])
    expect(open_record(page).locator(".numeral")).to_have_text(["1", "2"])


def test_a_search_keeps_to_its_range_and_a_poll_to_what_is_typed(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics/orders"))
    expect(keys(page).first).to_be_visible()
    page.get_by_label("From").fill("-3h")
    with page.expect_response(lambda response: response.url.endswith("/v1/topics/orders")):
        page.evaluate(REREAD)
    find(page, "town")
    expect(keys(page)).to_have_text([KEY.format(number) for number in (59, 58, 57)])
    page.get_by_label("Find").clear()
    expect(keys(page)).to_have_text([KEY.format(number) for number in (57, 58, 59)])
    page.get_by_label("To", exact=True).fill(time.strftime("%Y-%m-%d %H:%M", time.localtime(time.time() - 3_600)))
    page.keyboard.press("Enter")
    expect(keys(page)).to_have_text([KEY.format(number) for number in (58, 57)])


def test_a_search_runs_again_and_is_followed(page: Page, servers: LocalCluster) -> None:
    write(servers, "late", 1)
    page.goto(url(servers, "topics/late?find=key=9000"))
    expect(page.get_by_text("No match was found.")).to_be_visible()
    write(servers, "late", 9000)
    page.get_by_label("Find").press("Enter")
    expect(keys(page)).to_have_text(["9000"])
    write(servers, "late", 9000)
    page.get_by_role("button", name="Refresh").click()
    expect(keys(page)).to_have_text(["9000"] * 2)
    with page.expect_response(lambda response: "after=" in response.url):
        page.get_by_role("button", name="Go live").click()
    write(servers, "late", 2, 9000)
    expect(keys(page)).to_have_text(["9000"] * 3)


def test_a_search_that_is_refused_or_incomplete_does_not_say_no_match(page, servers, messages) -> None:
    page.goto(url(servers, 'topics/orders?find="open'))
    expect(page.get_by_role("alert")).to_be_visible()
    assert not re.search("No match|0 found", page.inner_text("main"))
    assert "400" in messages.pop()
    found = page.request.get(f"http://{servers.servers[0]}/v1/topics/orders/search?find=coffee").json()
    found["unavailable"] = [{"partition": 2, "problem": "It has no leader."}]
    page.route("**/search?*", lambda route: route.fulfill(json=found))
    find(page, "coffee")
    expect(page.get_by_role("alert")).to_contain_text("partition 2 are missing")
    expect(page.locator(".empty")).to_have_text("The other partitions have no match.")


def test_going_live_leaves_no_hole(page: Page, servers: LocalCluster, messages: list[str]) -> None:
    write(servers, "ticks", 1, 2, 3)
    node = Node(page)
    page.goto(url(servers, "topics/ticks"))
    expect(keys(page)).to_have_count(3)
    write(servers, "ticks", 4, 5)
    node.fail("after=")
    page.get_by_role("button", name="Go live").click()
    expect(page.get_by_role("alert")).to_contain_text("Out of date")
    write(servers, "ticks", 6, 7)  # between the list and the stream
    node.answer()
    write(servers, "ticks", 8)
    expect(keys(page)).to_have_text(list("87654321"))
    expect(page.get_by_role("alert")).to_have_count(0)
    page.reload()
    expect(page.get_by_role("button", name="Live", exact=True)).to_be_visible()
    messages[:] = [each for each in messages if "503" not in each]


def test_copy_works_without_the_clipboard_api(page: Page, servers: LocalCluster) -> None:
    page.add_init_script("delete Navigator.prototype.clipboard")  # as over plain HTTP
    page.goto(url(servers, "topics/orders?record=0-59"))
    page.get_by_role("button", name="Copy").click()
    expect(open_record(page)).to_contain_text("Copied.")
    page.get_by_label("Find").press("Control+v")
    expect(page.get_by_label("Find")).to_have_value(order(59).decode())


@pytest.mark.parametrize(
    ("pressed", "opened"), [([], "orders"), (["ArrowDown"] * 2, "orders"), (["ArrowUp"], "dlq.orders")]
)
def test_ctrl_k_opens_what_is_selected(page: Page, servers: LocalCluster, pressed: list[str], opened: str) -> None:
    page.goto(url(servers, "trash"))
    expect(page.get_by_role("heading", name="Trash")).to_be_visible()
    page.keyboard.press("Control+k")
    page.keyboard.type("orders")
    for key in (*pressed, "Enter"):
        page.keyboard.press(key)
    expect(page).to_have_url(url(servers, f"topics/{opened}"))
