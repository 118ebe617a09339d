"""The console in a real browser, served by real nodes: the tasks of people, and rules for every screen."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ottla.cli.cluster.dev_nodes import write_secret
from ottla.client import Avro, sync
from ottla.client.testing import LocalCluster, cluster

from .pages import EXACT, MARKUP, browser, by_sdk, find, messages, open_record, page, servers, url

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
from playwright.sync_api import Browser, Page, expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402

__all__ = ["browser", "messages", "page", "servers"]  # fixtures

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

SCREENS = ("overview", "topics", "topics/orders", "topics/orders?record=0-20&columns=.state", "topics/orders/charts",
           "topics/orders/partitions", "topics/orders/groups", "topics/orders/settings",
           "groups", "groups/billing", "nodes")  # fmt: skip


def stop_frames(page: Page) -> None:
    """Stop the page's timers and animation frames, so that all input arrives before the next frame."""
    page.add_init_script("window.requestAnimationFrame = window.setTimeout = () => 0")


def test_the_overview_names_what_is_behind(page: Page, servers: LocalCluster) -> None:
    page.goto(f"http://{next(iter(servers))}/")
    expect(page.get_by_text("3 of 3")).to_be_visible()
    page.get_by_role("link", name="billing", exact=True).click()
    expect(page.get_by_role("heading", name="billing")).to_be_visible()
    expect(
        page.get_by_role("row", name=re.compile(r"^orders ?-0 .* 15 21 6 "))
    ).to_be_visible()  # committed, end and lag


def test_a_record_is_found_and_shown_digit_for_digit(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics/orders"))
    find(page, "1042")
    row = page.get_by_role("row").nth(1)
    expect(page.get_by_role("row")).to_have_count(2)
    row.get_by_role("button").click()
    shown = open_record(page)
    expect(shown).to_contain_text('"id": 9007199254740993')
    expect(shown).to_contain_text('"total": 1.10')
    page.keyboard.press("Escape")
    expect(shown).to_have_count(0)


def test_the_whole_topic_is_searched(page: Page, servers: LocalCluster) -> None:
    def write(client: sync.Client) -> None:
        client.admin.create_topic("many", partitions=2)
        with client.producer() as producer:
            producer.send("many", EXACT.encode(), partition=1)
            producer.send_columns("many", values=[b"tea"] * 5_000)

    by_sdk(servers, write)
    page.goto(url(servers, "topics/many"))
    find(page, ".id=9007199254740993")
    expect(page.get_by_role("status")).to_contain_text("1 found in 5,001 records")
    expect(page.get_by_role("row")).to_have_count(2)
    expect(page.get_by_role("button", name="Search older records")).to_have_count(0)


def test_a_record_sent_again_keeps_its_digits_and_appears_in_the_live_view(page: Page, servers: LocalCluster) -> None:
    def write(client: sync.Client) -> None:
        client.admin.create_topic("resent", partitions=3)
        with client.producer() as producer:
            producer.send("resent", b"tea")
            producer.send("resent", EXACT.encode(), key=b"1042")

    by_sdk(servers, write)
    page.goto(url(servers, "topics/resent"))
    find(page, "9007199254740993")
    expect(page.get_by_role("status")).to_contain_text("1 found")
    with page.expect_response(lambda response: "after=" in response.url):
        page.get_by_role("button", name="Go live").click()
    page.get_by_role("row").nth(1).get_by_role("button").click()
    page.get_by_role("button", name="Edit and resend").click()
    value = page.get_by_label("Value (JSON)")
    edited = value.input_value().replace("paid", "sent")
    value.fill("null")
    expect(page.get_by_role("dialog")).to_contain_text("null is sent as a tombstone")
    value.fill(edited)
    expect(page.get_by_role("dialog")).not_to_contain_text("tombstone")
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.get_by_role("dialog").get_by_role("status")).to_contain_text("Sent: partition")
    page.keyboard.press("Escape")
    expect(page.get_by_role("row")).to_have_count(3)

    def read(client: sync.Client) -> list[bytes]:
        with client.consumer("resent", start="earliest") as consumer:
            return [record.value for record in consumer.read_to_end() if b"sent" in record.value]

    (sent,) = by_sdk(servers, read)
    assert json.loads(sent, parse_float=str) == {"id": 9007199254740993, "state": "sent", "total": "1.10"}


@dataclass
class Order:
    item: str


@pytest.mark.parametrize(
    ("name", "key", "value", "read_only"),
    [
        ("tombstone", b"", None, 0),
        ("binary", b"\xff\x01", b"\xfe\x00", 2),
        ("spaces", None, b'{"a":  1}\r\n', 0),
        ("schema", b"k", Order("tea"), 0),
    ],
)
def test_a_record_that_is_sent_again_unedited_has_the_same_bytes(
    page: Page, servers: LocalCluster, name: str, key: bytes | None, value: object, read_only: int
) -> None:
    topic, headers = f"again-{name}", [("trace", b"\xff"), ("trace", None)]

    def write(client: sync.Client) -> None:
        client.admin.create_topic(topic, partitions=1)
        with client.producer(**({"value": Avro(Order)} if name == "schema" else {})) as producer:
            producer.send(topic, value, key=key, headers=headers)

    def read(client: sync.Client) -> list[tuple[object, ...]]:
        with client.consumer(topic, start="earliest") as consumer:
            records = [(record.key, record.value, record.headers) for record in consumer.read_to_end()]
        client.admin.delete_topic(topic)
        return records

    by_sdk(servers, write)
    page.goto(url(servers, f"topics/{topic}"))
    page.get_by_role("row").nth(1).get_by_role("button").click()
    page.get_by_role("button", name="Edit and resend").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Name of header 2")).to_have_value("trace")
    expect(dialog.locator("label [readonly]")).to_have_count(read_only)
    expect(dialog.get_by_label("Text of header 1")).not_to_be_editable()
    page.get_by_role("button", name="Send", exact=True).click()
    expect(dialog.get_by_role("status")).to_contain_text("Sent: partition")
    page.close()  # before its topic is deleted
    original, copy = by_sdk(servers, read)
    assert copy == original


@pytest.mark.parametrize(
    ("name", "text", "edited"), [("crlf", b"a\r\nb", b"a\r\nb\r\nc"), ("mixed", b"a\r\nb\rb", b"a\nb\nb\nc")]
)
def test_an_edit_keeps_crlf_or_says_that_it_does_not(
    page: Page, servers: LocalCluster, name: str, text: bytes, edited: bytes
) -> None:
    topic = f"breaks-{name}"

    def write(client: sync.Client) -> None:
        client.admin.create_topic(topic, partitions=1)
        with client.producer() as producer:
            producer.send(topic, text, key=text)

    def read(client: sync.Client) -> list[tuple[object, object]]:
        with client.consumer(topic, start="earliest") as consumer:
            records = [(record.key, record.value) for record in consumer.read_to_end()]
        client.admin.delete_topic(topic)
        return records

    by_sdk(servers, write)
    page.goto(url(servers, f"topics/{topic}"))
    page.get_by_role("row").nth(1).get_by_role("button").click()
    page.get_by_role("button", name="Edit and resend").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.locator("textarea:not([readonly])")).to_have_count(2)
    expect(dialog.get_by_text("line breaks become LF")).to_have_count(2 if name == "mixed" else 0)
    for field in dialog.locator("textarea").all():
        field.fill(f"{field.input_value()}\nc")
    page.get_by_role("button", name="Send", exact=True).click()
    expect(dialog.get_by_role("status")).to_contain_text("Sent: partition")
    page.close()  # before its topic is deleted
    assert by_sdk(servers, read)[1] == (edited, edited)


def test_markup_in_records_is_text(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics/logs"))
    page.get_by_role("row").nth(1).get_by_role("button").click()
    expect(open_record(page).locator("pre")).to_have_text(MARKUP)
    expect(page.locator("img")).to_have_count(0)
    expect(page).to_have_title(re.compile("logs"))


def test_a_large_value_is_cut_and_can_be_saved(page: Page, servers: LocalCluster) -> None:
    large = "é" * 1_500_000

    def write(client: sync.Client) -> None:
        client.admin.create_topic("large", partitions=1, config={"max.message.bytes": 8_000_000})
        with client.producer() as producer:
            for value in ("é" * 4_000, large):
                producer.send("large", value.encode())

    by_sdk(servers, write)
    page.goto(url(servers, "topics/large"))
    page.get_by_role("row").nth(2).get_by_role("button").click()
    shown = open_record(page)
    expect(shown.locator("pre")).to_have_text("é" * 4_000)  # the rest came when it was opened
    page.keyboard.press("Escape")
    page.get_by_role("row").nth(1).get_by_role("button").click()
    expect(shown).to_contain_text("of 3.0 MB")
    expect(shown.get_by_role("button", name="Edit and resend")).to_be_disabled()
    with page.expect_download() as saved:
        shown.get_by_role("button", name="Download value").click()
    assert saved.value.path().read_text() == large
    assert saved.value.suggested_filename == "large-0-1"


def test_a_topic_is_made_changed_and_deleted(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "topics"))
    page.get_by_role("button", name="New topic").click()
    page.get_by_role("dialog").get_by_label("Name", exact=True).fill("trial")
    page.get_by_role("dialog").get_by_role("button", name="Create").click()
    expect(page.get_by_role("heading", name="trial")).to_be_visible()
    page.get_by_role("button", name="Delete").click()
    delete = page.get_by_role("dialog").get_by_role("button", name="Delete the topic")
    expect(delete).to_be_disabled()
    page.get_by_label("Type trial to confirm").fill("trial")
    delete.click()
    expect(page.get_by_role("heading", name="Topics", exact=True)).to_be_visible()
    expect(page.get_by_role("link", name="orders")).to_be_visible()
    expect(page.get_by_role("link", name="trial")).to_have_count(0)


def test_a_group_seeks_after_it_was_shown_what_changes(page: Page, servers: LocalCluster) -> None:
    by_sdk(servers, lambda client: client.admin.set_offsets("late", {("orders", 1): 15}))
    page.goto(url(servers, "groups/late"))
    page.get_by_role("button", name="Reset offsets").click()
    page.get_by_role("dialog").get_by_label("Reset to").select_option("start")
    page.get_by_role("dialog").get_by_role("button", name="Preview").click()
    expect(page.get_by_role("dialog").get_by_role("row", name="1 15 0")).to_be_visible()
    page.get_by_role("dialog").get_by_role("button", name="Apply").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.get_by_role("row", name=re.compile(r"^orders ?-1 .* 0 20 20 "))).to_be_visible()
    assert by_sdk(servers, lambda client: client.admin.describe_group("late")).partitions[0].committed == 0


def test_a_classic_group_has_its_members_and_the_lag_without_commits(page: Page, servers: LocalCluster) -> None:
    def look(client: sync.Client) -> None:
        with client.consumer("orders", group="classic", protocol="classic", start="earliest", auto_commit=False) as one:
            next(one)
            joined.set()
            seen.wait()

    joined, seen = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as threads:
        member = threads.submit(by_sdk, servers, look)
        try:
            assert joined.wait(60), member.exception(0)
            page.goto(url(servers, "groups/classic"))
            expect(page.locator("#members")).to_contain_text("orders-0, orders-1, orders-2")
            expect(page.get_by_role("row", name=re.compile(r"^orders ?-1 .*none 20 20 "))).to_be_visible()
            expect(page.get_by_text("unassigned")).to_have_count(0)
        finally:
            seen.set()


def test_a_node_is_drained(page: Page, servers: LocalCluster) -> None:
    page.goto(url(servers, "nodes"))
    page.get_by_role("button", name="Drain n3").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    expect(page.get_by_role("row", name=re.compile("^n3"))).to_contain_text("drained")
    page.get_by_role("button", name="Undrain n3").click()
    page.get_by_role("dialog").get_by_role("button", name="Undrain").click()
    expect(page.get_by_role("row", name=re.compile("^n3"))).to_contain_text("ready")


def test_a_drained_node_that_is_away_is_shown_as_both(page: Page, servers: LocalCluster) -> None:
    found = page.request.get(f"http://{next(iter(servers))}/v1/cluster").json()
    found["nodes"][2].update(state="silent", drained=True, leads=None)
    found["unanswered"] = [{"node": 3, "problem": "127.0.0.1:1: connection refused."}]
    page.route("**/v1/cluster", lambda route: route.fulfill(json=found))
    page.goto(url(servers, "nodes"))
    expect(page.get_by_role("row", name=re.compile("^n3"))).to_contain_text("silent, drained")
    expect(page.get_by_text("The metrics of n3")).to_have_text(re.compile(r"refused\.$"))
    expect(page.get_by_text("ottla node decommission")).to_have_text("ottla node decommission N")  # not a healthy node
    page.get_by_role("button", name="Drain n1").click()
    expect(page.get_by_role("dialog")).to_contain_text("if they have a replica in sync")
    page.unroute_all(behavior="ignoreErrors")


def test_a_queue_shows_its_jobs(page: Page, servers: LocalCluster) -> None:
    def fill_queue(client: sync.Client) -> None:
        client.admin.create_topic("mails", partitions=1)
        with client.producer() as producer:
            for number in range(3):
                producer.send("mails", b"%d" % number)

    by_sdk(servers, fill_queue)
    lease = f"http://{next(iter(servers))}/v1/queues/mails/groups/senders/leases"
    response = page.request.post(lease, data={"limit": 1, "wait_s": 20})
    assert len(response.json()["jobs"]) == 1
    page.goto(url(servers, "groups/senders"))
    expect(page.get_by_role("heading", name="Jobs in mails")).to_be_visible()
    expect(page.get_by_role("row", name="0-0 1")).to_be_visible()
    dead_letters = page.locator(".facts > div").filter(has_text="Dead letters").locator("dd")
    expect(dead_letters).to_have_text("none")
    rejected = {"lease": response.json()["jobs"][0]["lease"], "reason": "no address"}
    assert page.request.post(f"{lease}/settle", data={"reject": [rejected]}).ok
    expect(dead_letters.get_by_role("link")).to_have_text("1")
    page.goto(url(servers, "groups"))
    expect(page.get_by_role("row", name=re.compile("^senders queue .* share Stable 1 2$"))).to_be_visible()
    page.goto(url(servers, "groups/senders"))
    expect(page.locator(".facts > div").filter(has_text="Workers").locator("dd")).to_have_text("1")
    expect(page.get_by_role("row", name="mails-0@0 no address")).to_be_visible()
    page.get_by_role("button", name="Retry all dead jobs").click()
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(page.get_by_role("dialog")).to_contain_text("Retried: 1.")
    expect(dead_letters).to_have_text("none")


def test_a_queue_shows_its_waiting_keys_and_retries_one(page: Page, servers: LocalCluster) -> None:
    def fill_queue(client: sync.Client) -> None:
        client.admin.create_topic("hooks", partitions=1)
        with client.producer(key=str) as producer, client.queue("hooks", group="hooks") as queue:
            for key in ("a&<b>", "eve"):
                producer.send("hooks", b"", key=key)
                queue.take().reject("no address")
                client.admin.pause_queue("hooks", "hooks", key=key)
                producer.send("hooks", b"", key=key)
            producer.send("hooks", b"", key="late")
            queue.take().retry(delay_s=600, whole_key=True)

    by_sdk(servers, fill_queue)
    page.goto(url(servers, "groups/hooks"))
    row = page.get_by_role("row", name=re.compile("^a&<b> 1 0 .* it is paused 1 "))
    row.get_by_role("button", name="Retry this key").click()
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(page.get_by_role("dialog")).to_contain_text("Retried: 1.")
    page.get_by_role("dialog").get_by_role("button", name="Close").last.click()
    expect(page.get_by_role("row", name=re.compile("^a&<b> 2 0 .* it is paused 0$"))).to_be_visible()
    expect(page.get_by_role("row", name=re.compile("^eve 1 0 .* it is paused 1 "))).to_be_visible()
    expect(page.get_by_role("row", name=re.compile(r"^late 1 0 .* its postponement, .*\d\d:\d\d 0$"))).to_be_visible()


def test_keys_lead_through_the_screens(page: Page, servers: LocalCluster) -> None:
    stop_frames(page)
    page.goto(url(servers, "overview"))
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    page.keyboard.press("g")
    page.keyboard.press("t")
    expect(page.get_by_role("heading", name="Topics", exact=True)).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("ord")
    expect(page).to_have_url(re.compile("match=ord$"))  # so that a link shows the same rows
    expect(page.get_by_role("link", name="orders")).to_be_visible()
    expect(page.get_by_role("link", name="logs")).to_have_count(0)
    page.keyboard.press("Control+k")
    page.keyboard.type("logs")
    expect(page.get_by_role("dialog").get_by_role("link")).to_have_text(["logs"])
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="logs")).to_be_visible()


@pytest.mark.quick_cases(look=1)
@pytest.mark.parametrize("look", ["light", "dark", "phone"])
def test_every_screen_is_accessible(browser: Browser, messages: list[str], servers: LocalCluster, look: str) -> None:
    from axe_playwright_python.sync_playwright import Axe

    size = {"width": 390, "height": 800} if look == "phone" else {"width": 1200, "height": 800}
    context = browser.new_context(
        viewport=size, color_scheme="dark" if look == "dark" else "light", bypass_csp=True, reduced_motion="reduce"
    )
    page = open_page(context, messages)
    for screen in SCREENS:
        page.goto(url(servers, screen))
        expect(page.get_by_text("Loading")).to_have_count(0)
        expect(page.get_by_role("heading").first).to_be_visible()
        found = Axe().run(page).response["violations"]
        assert [(each["id"], [node["html"] for node in each["nodes"]][:3]) for each in found] == [], screen
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{screen} is too wide"
    context.close()


def test_long_names_fit_a_phone(page: Page, servers: LocalCluster) -> None:
    topic, group = "warehouse.inventory.stock_level_changes.eu_central_1", "warehouse_replenishment_service_production"

    def write(client: sync.Client) -> None:
        client.admin.create_topic(topic, partitions=1)
        with client.producer() as producer:
            producer.send(topic, b"tea")
        client.admin.set_offsets(group, {(topic, 0): 0})

    by_sdk(servers, write)
    page.set_viewport_size({"width": 390, "height": 800})
    for screen, name in (("overview", group), ("topics", topic), ("groups", group), (f"groups/{group}", topic)):
        page.goto(url(servers, screen))
        expect(page.get_by_role("link", name=name).first).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{screen} is too wide"


def test_the_page_shows_that_its_node_does_not_respond(browser: Browser) -> None:
    with cluster(nodes=1) as alone:
        page = open_page(browser, [])
        page.goto(url(alone, "overview"))
        expect(page.get_by_text("1 of 1")).to_be_visible()
        alone.kill(1)
        expect(page.get_by_role("alert").first).to_contain_text("does not answer")
        expect(page.get_by_text("1 of 1")).to_have_css("text-decoration-line", "line-through")
        page.close()


def test_nodes_of_one_machine_are_marked(browser: Browser) -> None:
    with cluster(nodes=2, machine="db1") as together:
        page = open_page(browser, [])
        page.goto(url(together, "nodes"))
        for name in ("n1", "n2"):
            expect(page.get_by_role("row", name=re.compile(f"^{name}"))).to_contain_text("on db1")
        page.close()


def test_a_user_logs_in_and_sees_what_it_may(browser: Browser, tmp_path: Path) -> None:
    def secure(client: sync.Client) -> None:
        client.admin.create_topic("orders")
        with client.producer() as producer:
            producer.send("orders", b"the first order")
        client.admin.create_topic("salaries")
        client.admin.add_user("root", "secret", is_super=True)
        client.admin.add_user("shop", "pässword")
        client.admin.grant("shop", "read", "topic:orders")
        client.admin.set_security_mode("on", plain_text=True)

    write_secret(tmp_path)
    with cluster(nodes=1, secret_file=str(next(tmp_path.iterdir()))) as alone:
        by_sdk(alone, secure)
        page = open_page(browser, [])  # Chromium writes each answer 401 on its console
        page.goto(url(alone, "topics"))
        page.get_by_label("User").fill("shop")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("alert")).to_be_visible()
        page.get_by_label("Password").fill("pässword")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("link", name="orders")).to_be_visible()
        expect(page.get_by_role("link", name="salaries")).to_have_count(0)
        stored = page.evaluate("JSON.stringify([{...sessionStorage}, {...localStorage}])")
        assert re.fullmatch(r'\[\{"token":"c1\.[\w=-]+"\},\{"theme":""\}\]', stored), "no password"
        expect(page.get_by_role("button", name="New topic")).to_have_attribute("title", "You may not create any topic")
        page.get_by_role("link", name="orders").click()
        expect(page.get_by_text("the first order")).to_be_visible()
        for action, operation in (("Delete", "delete"), ("Produce", "write")):
            button = page.get_by_role("button", name=action)
            expect(button).to_have_attribute("title", f"You may not {operation} topic:orders")
            expect(button).to_be_disabled()
        page.get_by_role("link", name="Settings").click()
        expect(page.get_by_text("describe-configs topic:orders")).to_be_visible()
        by_sdk(alone, lambda root: root.admin.grant("shop", "delete", "topic:orders"), user="root", password="secret")
        page.get_by_role("button", name="My password").click()
        page.get_by_label("Old password").fill("pässword")
        page.get_by_label("New password").fill("short")
        page.get_by_role("button", name="Change").click()
        expect(page.get_by_role("alert")).to_contain_text("at least 8 characters")
        page.get_by_label("New password").fill("a longer one")
        with page.expect_event("load"):
            page.get_by_role("button", name="Change").click()
        expect(page.get_by_role("button", name="Delete")).to_be_enabled()
        by_sdk(alone, lambda shop: shop.admin.describe_topic("orders"), user="shop", password="a longer one")
        page.get_by_role("link", name="Nodes").click()
        expect(page.get_by_role("alert")).to_contain_text("may not describe")
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_label("Password")).to_be_visible()
        page.close()


@pytest.mark.parametrize("path", ["/tools/ottla", "/tools/ottla/"])
def test_behind_a_proxy_that_strips_a_prefix(browser: Browser, servers: LocalCluster, path: str) -> None:
    node = f"http://{next(iter(servers))}"

    def proxy(route: Any) -> None:
        rest = route.request.url.removeprefix(node)
        if rest.startswith("/tools/ottla"):
            route.fulfill(response=route.fetch(url=node + (rest.removeprefix("/tools/ottla") or "/")))
        else:
            route.fulfill(status=404)

    page = open_page(browser, [])
    page.route(f"{node}/**", proxy)
    page.goto(f"{node}{path}#/nodes")
    expect(page.get_by_role("columnheader", name="Quorum")).to_be_visible()
    expect(page).to_have_url(f"{node}/tools/ottla/#/nodes")
    page.unroute_all(behavior="ignoreErrors")
    page.close()
