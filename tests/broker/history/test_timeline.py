"""Events are bounded by kind and resource, appear once, come in complete pages, and only to those who may see them."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from ottla.broker.history import tiers
from ottla.broker.history.connector_events import NO_WORKER, ConnectorEvents
from ottla.broker.history.copies import holders_of
from ottla.broker.history.queries import HistoryQueries
from ottla.broker.history.timeline import BURST, REFILL_S, WAITING_MAX, Timeline, merge_events, read_events, shown_to
from ottla.broker.security.audit import AuditLine
from ottla.protocol.history import Event, ReadEventsRequest
from ottla.raft.metadata.image import empty_image

from .recording import MIDNIGHT_S, Recording, at_once

NOW_MS = 1000 * MIDNIGHT_S
ALL = ReadEventsRequest(0, 2**62, 100_000)


def clock_at(seconds: float = 0.0) -> SimpleNamespace:
    clock = SimpleNamespace(seconds=seconds)
    clock.monotonic, clock.now_ms = lambda: clock.seconds, lambda: NOW_MS + int(1000 * clock.seconds)
    return clock


def queries_of(node: Recording, clock: SimpleNamespace) -> HistoryQueries:
    queries = HistoryQueries(1, node.store, at_once, clock, empty_image, lambda _, request: queries.handle(request))
    queries.is_open = True
    return queries


def test_a_flapping_resource_is_limited_and_its_last_event_is_kept() -> None:
    timeline = Timeline(1, clock := clock_at())
    for number in range(100):
        timeline.add("rebalance", "group:flapping", str(number))
    timeline.add("rebalance", "group:other", "once")
    assert len(timeline.take()) == BURST + 1
    assert timeline.take() == []
    clock.seconds += REFILL_S
    assert [(event.text, event.omitted) for event in timeline.take()] == [("99", 99 - BURST)]


async def test_a_flood_of_one_kind_evicts_no_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(tiers.EVENT_BUDGETS, "change", 20_000)
    node, timeline = Recording(tmp_path), Timeline(1, clock_at())
    timeline.add("node_failed", "node:2", "n2 failed")
    for number in range(WAITING_MAX + 7):
        timeline.add("change", f"topic:t{number}", "create")
    await node.writer.flush(timeline.take())
    texts = [event.text for event in read_events(node.store, ALL)]
    assert {"n2 failed", "7 more events of this kind came at once, and were not recorded."} < set(texts)
    assert node.store.bytes < 21_000


def test_the_reports_of_several_nodes_are_one_event() -> None:
    first, second, again, other = (
        Event(NOW_MS + ms, node, "quorum_lost", "cluster", "", key=key)
        for ms, node, key in ((0, 1, "lost"), (900, 2, "lost"), (30_000, 1, "lost"), (1, 2, "other"))
    )
    twice = Event(NOW_MS + 5, 1, "change", "acl", "")
    assert merge_events([[again, twice, twice, first], [second, twice, other, first]]) == [
        again,
        twice,
        twice,
        other,
        first,
    ]


async def test_pages_have_every_event_once(tmp_path: Path) -> None:
    node, clock = Recording(tmp_path), clock_at()
    events = [Event(NOW_MS + 400_000 * (number // 3), 1, "change", "acl", str(number)) for number in range(900)]
    await node.writer.flush(events)
    found, end_ms = [], 2**62
    while end_ms is not None:
        page, end_ms, _ = await queries_of(node, clock).events(ReadEventsRequest(NOW_MS + 1, end_ms, 100))
        assert len(page) <= 102
        found += page
    assert sorted(found, key=lambda event: int(event.text)) == events[3:]


def test_a_change_names_its_user_and_values() -> None:
    timeline, who = Timeline(1, clock_at()), (NOW_MS, "User:ann", "10.0.0.9", "tool", "kafka")
    timeline.add_change(AuditLine(*who, "read", "topic:t", "refused", ""))
    timeline.add_change(AuditLine(*who, "alter-configs", "topic:t", "done", "a=2", {"a": None}, {"a": "2"}))
    timeline.add_change(AuditLine(*who, "seek", "group:g", "unknown", "", {("t", 0): 5}, {("t", 0): 0}))
    assert [(event.text, event.topics) for event in timeline.take()] == [
        ("alter-configs by ann (tool at 10.0.0.9): a: none -> 2", ()),
        ("seek by ann (tool at 10.0.0.9), outcome unknown: t-0: 5 -> 0", ("t",)),
    ]


@pytest.mark.parametrize(
    ("kind", "resource", "topics", "user", "viewers"),
    [
        ("node_failed", "node:1", (), "", "operator"),
        ("rebalance", "group:a.g", (), "", "a"),
        ("group_stuck", "group:a.g", ("a.t",), "", "a"),
        ("group_stuck", "group:a.g", ("b.t",), "", ""),
        ("change", "topic:a.t", (), "a", "a auditor"),
        ("change", "topic:a.t", (), "admin", "auditor"),
        ("change", "group:a.g", ("b.t",), "a", "auditor"),
        ("change", "user:eve", (), "admin", "auditor"),
        ("connector_failed", "connector:c", ("a.c-status", "a.c-configs"), "", "a"),
        ("connector_failed", "connector:a.c", ("b.c-status", "b.c-configs"), "", ""),
        ("partitions_offline", "cluster", ("b.t",), "", "operator"),
        ("partitions_offline", "cluster", ("a.t", "b.t"), "", "a operator"),
    ],
)
def test_who_sees_an_event(kind: str, resource: str, topics: tuple[str, ...], user: str, viewers: str) -> None:
    event = Event(NOW_MS, 1, kind, resource, " ".join(topics), topics, user)
    grants = {
        "a": lambda operation, resource, name: name.startswith("a."),
        "auditor": lambda operation, resource, name: name == "__audit",
        "operator": lambda operation, resource, name: resource == "cluster",
    }
    shown = {name: it for name, may in grants.items() if (it := shown_to(event, name, may))}
    assert " ".join(shown) == viewers
    assert "b.t" not in repr(shown.get("a"))


def test_copies_go_to_other_machines() -> None:
    def nodes(machines: str) -> list[SimpleNamespace]:
        return [SimpleNamespace(broker_id=number, failure_domain=it) for number, it in enumerate(machines, 1)]

    assert [holders_of(1, nodes(each)) for each in ("a", "aaa", "aabb", "aabbcc")] == [[], [2, 3], [3, 2], [3, 5]]
    assert holders_of(4, nodes("abcde")) == [5, 1]


@pytest.mark.parametrize(
    ("first_node", "second_node", "texts"),
    [
        (["", "refused", None, "refused"], ["refused", None, "", ""], ["refused", "It works again."]),
        ([NO_WORKER, NO_WORKER, None, "refused", "refused again", NO_WORKER], ["refused"], [NO_WORKER, "refused"]),
        ([NO_WORKER], [NO_WORKER, "refused", ""], [NO_WORKER, "refused", "It works again."]),
    ],
)
async def test_another_node_continues_the_events_of_a_connector(tmp_path: Path, first_node, second_node, texts) -> None:
    node, clock, problems = Recording(tmp_path), clock_at(), {}
    topics = {
        f"c-{role}": SimpleNamespace(partitions=[SimpleNamespace(leader=1)], configs={"owner": f"connect:c:{role}"})
        for role in ("work", "configs", "status")
    }
    image = SimpleNamespace(topic_names={}, topics=topics)
    timeline = Timeline(1, clock)

    async def read(group: str) -> dict[str, str | None]:
        return problems

    for states in (first_node, second_node):
        watch = ConnectorEvents(1, timeline, queries_of(node, clock), lambda: image, read)
        for problems["sink"] in states:
            clock.seconds += 5
            await watch.check()
            await node.writer.flush(timeline.take())
    assert [event.text for event in read_events(node.store, ALL)] == texts[::-1]
    assert {event.resource for event in read_events(node.store, ALL)} == {"connector:c/sink"}


async def test_a_node_that_was_fenced_late_has_failed_once(tmp_path: Path) -> None:
    node, clock = Recording(tmp_path), clock_at()
    reports = [(0, 3, "node_failed"), (100, 1, "node_failed"), (200, 3, "node_started"), (300, 1, "node_failed")]
    await node.writer.flush(
        [Event(NOW_MS + 1000 * at_s, by, kind, "node:3", "", key=f"{kind} 3") for at_s, by, kind in reports]
    )
    page = await queries_of(node, clock).events(ReadEventsRequest(0, 2**62, 100))
    assert [(event.time_ms - NOW_MS) // 1000 for event in page.events] == [300, 200, 0]
