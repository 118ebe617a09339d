"""A table of incidents against views: each view equals librdkafka's ledger, or says that it does not know.

While all nodes run, a view must come to know everything. During an outage, each look must be right or unknown.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from ottla.broker.progress import events, tracker
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
pytest.importorskip("confluent_kafka", reason="confluent-kafka is not installed")
from playwright.sync_api import expect  # noqa: E402

from .browser import CHROMIUM, open_page  # noqa: E402
from .ledger import PARTITIONS, Ledger, Reader  # noqa: E402
from .looks import check_looks  # noqa: E402
from .pages import browser, by_sdk  # noqa: E402, F401
from .views import ALL, UNKNOWN, VIEWS, About, Scene, readers_of  # noqa: E402

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

AGE_SLACK_S = 300
"""The ledger's ages are of days, and its records minutes apart. A view may have measured them this much earlier."""


def truth(scene, subject, fact):
    ledger = scene.ledger
    if fact == "lag" and subject != ALL:
        return len(ledger.unread_ms(subject))
    if fact in ("lag", "lag of all groups"):
        groups = ledger.readers if subject == ALL else readers_of(scene, subject)
        return sum(len(ledger.unread_ms(group)) for group in groups)
    return {
        "records": ledger.records,
        "expired": ledger.expired,
        "behind": ledger.behind_s,
        "risk": lambda group: ledger.readers[group].is_at_risk,
        "status": lambda group: ledger.readers[group].status,
    }[fact](subject)


def wrong_claims(scene, name, *, may_be_unknown, ignored=()):
    wrong = {}
    for (subject, fact), claim in VIEWS[name](scene).items():
        if fact not in ignored and not (may_be_unknown and claim == UNKNOWN):
            right = truth(scene, subject, fact)
            if abs(claim.seconds - right) > claim.unit_s + AGE_SLACK_S if isinstance(claim, About) else claim != right:
                wrong[subject, fact] = f"{claim} instead of {right}"
    return wrong


def all_views_know(scene, incident, ignored=()):
    for name in VIEWS:
        look = lambda name=name: wrong_claims(scene, name, may_be_unknown=False, ignored=ignored)  # noqa: E731
        wait_until(look, f"{name} after: {incident}", accept=lambda wrong: not wrong)


def no_view_is_wrong(scene, incident, names=tuple(VIEWS)):
    for name in names:  # a member may lose its session, and a new coordinator its history
        assert wrong_claims(scene, name, may_be_unknown=True, ignored=("status",)) == {}, f"{name} after: {incident}"


def backdate(cleaner, log):
    """Let the ledger's records count as if they had arrived at their timestamps."""
    for segment in log.segments:
        segment.arrived_ms = segment.largest_timestamp_ms or 0


@pytest.fixture
def scene(browser, monkeypatch):  # noqa: F811
    monkeypatch.setattr("ottla.broker.cleaning.log_cleaner.LogCleaner._note_ages", backdate)
    monkeypatch.setattr(tracker, "STUCK_S", 1.0)
    monkeypatch.setattr(events, "LOSS_ENDED_MS", 1000)  # the first event may have counted only some of the partitions
    monkeypatch.setattr("ottla.client.administration.group_requests.TIMEOUT_S", 3.0)  # of the nodes' own clients
    settings = {"log_retention_check_interval_ms": 500, "offsets_topic_num_partitions": 6}
    with cluster(nodes=3, kafka=True, **settings) as servers, open_page(browser, [], bypass_csp=True) as page:
        yield Scene(servers, Ledger(servers.kafka_servers, f"http://{servers.servers[0]}"), page)


def cause_incidents(scene, members):
    ledger = scene.ledger
    ledger.write("orders", 3_000, oldest_days=4)
    ledger.write("payments", 1_000, oldest_days=3, newest_days=2.5)
    ledger.write("mails", 5_000, oldest_days=1.5)
    members.enter_context(ledger.consuming("audit", "orders", "caught-up", {}))
    with ledger.consuming("billing", "orders", "stopped", {0: 100} | dict.fromkeys(range(1, PARTITIONS), 0)):
        pass
    members.enter_context(ledger.consuming("shipping", "orders", "stuck", {4: 120}))
    with ledger.consuming("books", "payments", "stopped", dict.fromkeys(range(PARTITIONS), 10)):
        pass
    ledger.set_retention("payments", 3)
    ledger.readers["books"].is_at_risk = True
    by_sdk(scene.servers, open_queue)
    ledger.readers["senders"] = Reader("mails", "stopped")


def open_queue(client):
    with client.queue("mails", group="senders"):
        pass


def expire_backlog(ledger):
    ledger.set_retention("payments", 1)
    ledger.deleted["payments"] = [len(log) for log in ledger.times_ms["payments"]]
    ledger.readers["books"].is_at_risk = False
    wait_until(lambda: ledger.log_starts("payments") == ledger.deleted["payments"])


@pytest.mark.nightly
def test_each_view_equals_the_ledger(scene):
    with ExitStack() as members:
        cause_incidents(scene, members)
        all_views_know(scene, "a consumer stops, one is stuck, retention is near, and a queue fills")
        for screen in (
            "overview",
            "groups",
            "groups/shipping",
            "groups/books",
            "groups/senders",
            "topics/orders/groups",
        ):
            scene.open(screen)
            check_looks(scene.page, f"incident/{screen}")
        expire_backlog(scene.ledger)
        all_views_know(scene, "a backlog expires")
        for group, words in EVENTS.items():
            wait_until(lambda group=group, words=words: words in scene.open(f"groups/{group}"), f"an event of {group}")
    assert scene.command("group seek shipping --to end -y")[1]
    wait_until(lambda: "Its position in orders advances again" in scene.open("groups/shipping"))


EVENTS = {
    "shipping": "It stops making progress in orders: stuck on partition 4. Its consumer is shipping-1",
    "billing": "It stops making progress in orders: no consumer",
    "books": "In payments, 940 records were deleted unread.",
}


QUICK = ("http_cluster", "http_group_lags", "http_topics", "metrics", "kafka_metrics", "topics_page", "overview_page")


def leads_all(scene, topic):
    """A dying node's vote may still commit its own fencing. Then the last node leads, and knows, every partition."""
    found = scene.get(f"v1/topics/{topic}")
    return found is not None and {partition["leader"] for partition in found["partitions"]} == {1}


@pytest.mark.nightly
def test_no_view_is_wrong_while_nodes_fail(scene):
    with ExitStack() as members:
        cause_incidents(scene, members)
    wait_until(lambda: wrong_claims(scene, "http_topics", may_be_unknown=False, ignored=("status",)) == {})
    scene.servers.kill(2)
    no_view_is_wrong(scene, "one node fails", QUICK)
    all_views_know(scene, "one node has failed", ignored=("status",))
    scene.servers.kill(3)
    no_view_is_wrong(scene, "the second node fails", QUICK)
    wait_until(lambda: VIEWS["topics_page"](scene)["orders", "records"] == UNKNOWN or leads_all(scene, "orders"))
    check_looks(scene.page, "incident/outage")
    pages = [name for name in VIEWS if name.endswith("_page")]
    others = VIEWS.keys() - pages
    with ThreadPoolExecutor(len(others)) as threads:  # most wait for their timeouts
        looks = [threads.submit(no_view_is_wrong, scene, "two nodes have failed", [name]) for name in others]
        no_view_is_wrong(scene, "two nodes have failed", pages)
    for look in looks:
        look.result()


def test_one_record_is_skipped_and_one_partition_is_reset(scene):
    ledger, page = scene.ledger, scene.page
    ledger.write("orders", 600, oldest_days=4)
    dialog = page.get_by_role("dialog")
    with ledger.consuming("shipping", "orders", "stuck", {4: 20}):
        scene.open("groups/shipping")
        page.get_by_role("button", name="Skip one record of orders-4").click()
        expect(dialog).to_contain_text("Stop shipping-1 on 127.0.0.1")
        expect(dialog.get_by_role("button", name="Skip the record")).to_be_disabled()
    dialog.get_by_role("button", name="Skip the record").click()
    expect(dialog).to_have_count(0)
    page.get_by_role("button", name="Reset orders-1").click()
    dialog.get_by_label("Reset to").select_option("offset")
    dialog.get_by_label("Offset of the next record").fill("7")
    dialog.get_by_role("button", name="Preview").click()
    dialog.get_by_role("button", name="Apply").click()
    expect(dialog).to_have_count(0)
    assert ledger.committed("shipping") == ledger.readers["shipping"].commits | {4: 21, 1: 7}
