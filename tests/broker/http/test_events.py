"""Server-sent events: every record comes once over any number of connections, and each reader's cost is limited."""

import contextlib
import json
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Mapping
from types import SimpleNamespace

import pytest
from hypothesis import given, strategies as st

from ottla.broker.http import event_tails, events
from ottla.broker.http.event_ids import BadEventId, EventPosition, id_of_partition, id_of_positions, positions_of
from ottla.client import OttlaError, sync
from ottla.client.testing import LocalCluster

from .event_stream import EVENTS, Event, parsed

pytestmark = pytest.mark.slow

TIMEOUT_S = 120


def get(cluster: LocalCluster, path: str, headers: Mapping[str, str] = EVENTS) -> str:
    """Return the whole answer. A stream needs a limit."""
    request = urllib.request.Request(f"http://{next(iter(cluster))}{path}", headers=dict(headers))
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        return response.read().decode()


def stream(cluster: LocalCluster, query: str, seen: str | None = None) -> list[Event]:
    headers = EVENTS if seen is None else {**EVENTS, "Last-Event-ID": seen}
    return parsed(get(cluster, f"/v1/topics/orders/records?{query}", headers))


def refused(cluster: LocalCluster, path: str, headers: Mapping[str, str]) -> tuple[int, str]:
    with pytest.raises(urllib.error.HTTPError) as caught:
        get(cluster, path, headers)
    with caught.value:
        document = json.loads(caught.value.read())
    assert caught.value.headers["content-type"] == "application/problem+json"
    return caught.value.code, document["code"]


def values(found: list[Event]) -> list[int]:
    return [event.data["value"]["data"] for event in found]  # type: ignore[index]


def send(cluster: LocalCluster, numbers: range, *, partitions: int = 3) -> None:
    with sync.connect(cluster) as client:
        if "orders" not in {topic.name for topic in client.admin.list_topics()}:
            client.admin.create_topic("orders", partitions=partitions)
        with client.producer() as producer:
            for number in numbers:
                producer.send("orders", b"%d" % number, partition=number % partitions)


# --- ids -------------------------------------------------------------------------------------------------------------


OFFSETS = st.integers(0, 1 << 62)
POSITIONS = st.builds(EventPosition, OFFSETS, st.none() | st.integers(0, 2**31 - 1), st.just(False)) | OFFSETS.map(
    lambda offset: EventPosition(offset, waits=True)
)


@given(st.dictionaries(st.integers(0, 40), POSITIONS, max_size=20), st.integers(41, 500))
def test_positions_come_back(positions: dict[int, EventPosition], count: int) -> None:
    assert positions_of(id_of_positions("t", positions), "t", None, count) == positions
    for number, position in positions.items():
        assert positions_of(id_of_partition("t", number, position), "t", number, count) == {number: position}


def test_an_id_that_a_user_has_typed_is_accepted() -> None:
    assert positions_of("1:7", "t", 1, 3) == {1: EventPosition(8)}


def test_a_node_that_does_not_know_all_partitions_of_an_id_yet_asks_for_a_retry() -> None:
    with pytest.raises(OttlaError, match="knows only 1") as raised:
        positions_of(id_of_positions("t", dict.fromkeys(range(2), EventPosition(5))), "t", None, 1)
    assert raised.value.retriable


def test_an_id_stays_small() -> None:
    assert len(id_of_positions("t", dict.fromkeys(range(6), EventPosition(1_000_000, 5)))) < 50
    assert len(id_of_positions("t", dict.fromkeys(range(500), EventPosition(10**9, 1000)))) < 5_000


@given(st.text(max_size=30) | st.binary(max_size=30).map(lambda data: "~" + data.hex()), st.none() | st.integers(0, 3))
def test_any_text_is_an_id_or_a_bad_one(text: str, partition: int | None) -> None:
    with contextlib.suppress(BadEventId):
        assert all(0 <= each.offset <= 1 << 62 for each in positions_of(text, "t", partition, 4).values())


# --- streams ---------------------------------------------------------------------------------------------------------


def test_a_reader_that_comes_back_sees_every_record_once(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(20))
    found = stream(ottla_cluster, "limit=7")
    while len(found) < 20:
        found += stream(ottla_cluster, f"limit={min(5, 20 - len(found))}", found[-1].identity)
    assert sorted(values(found)) == list(range(20))
    send(ottla_cluster, range(20, 23))
    assert sorted(values(stream(ottla_cluster, "limit=3&from=end", found[-1].identity))) == [20, 21, 22]


def test_a_browser_does_not_come_back_to_a_stream_that_is_complete(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(5), partitions=1)
    lines = get(ottla_cluster, "/v1/topics/orders/records?limit=3").splitlines()
    assert [line for line in lines if line.startswith("retry: ")] == ["retry: 2000", "retry: 2147483647"]
    last = [line.removeprefix("id: ") for line in lines if line.startswith("id: ")][-1]
    assert values(stream(ottla_cluster, "limit=2", last)) == [3, 4], "a program may go on from the last id"


def test_an_id_of_a_deleted_topic_is_refused_by_its_successor(ottla_cluster: LocalCluster) -> None:
    """Otherwise a browser would miss the first records of the new topic."""
    send(ottla_cluster, range(5), partitions=1)
    *_, last = stream(ottla_cluster, "partition=0&limit=5")
    with sync.connect(ottla_cluster) as client:
        client.admin.delete_topic("orders")
    send(ottla_cluster, range(7), partitions=1)
    path = "/v1/topics/orders/records?partition=0"
    assert refused(ottla_cluster, path, {**EVENTS, "Last-Event-ID": last.identity}) == (400, "OTTLA-INVALID-EVENT-ID")


def test_one_partition_continues_behind_the_last_record(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(9))
    found = stream(ottla_cluster, "partition=1&limit=2")
    assert [event.identity.rpartition(":")[0] for event in found] == ["1:0", "1:1"]
    for identity in (found[-1].identity, "1:1"):
        assert values(stream(ottla_cluster, "partition=1&limit=1", identity)) == [7]


def test_a_client_that_saw_nothing_resumes_from_where_it_connected(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(4))
    request = urllib.request.Request(
        f"http://{next(iter(ottla_cluster))}/v1/topics/orders/records?from=end", headers=EVENTS
    )
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        assert response.readline() == b"retry: 2000\n"
        identity = response.readline().decode().removeprefix("id: ").strip()
    send(ottla_cluster, range(4, 8))
    assert sorted(values(stream(ottla_cluster, "from=end&limit=4", identity))) == [4, 5, 6, 7]


def test_records_deleted_meanwhile_are_reported(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(10), partitions=1)
    (first,) = stream(ottla_cluster, "limit=1")
    with sync.connect(ottla_cluster) as client:
        client.admin.delete_records("orders", {0: 6})
    gap, record = stream(ottla_cluster, "limit=1", first.identity)
    assert (gap.name, gap.data) == ("gap", {"partition": 0, "from": 1, "to": 6})
    assert values([record]) == [6]


def opening_id(cluster: LocalCluster, query: str) -> str:
    request = urllib.request.Request(f"http://{next(iter(cluster))}/v1/topics/orders/records?{query}", headers=EVENTS)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        assert response.readline() == b"retry: 2000\n"
        name, identity = response.readline().decode().split()
    assert name == "id:"
    return identity


def test_a_stream_of_one_partition_begins_with_an_id(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(1))
    identities = [opening_id(ottla_cluster, f"from=end&partition={number}") for number in (0, 1)]
    send(ottla_cluster, range(3, 6))
    for number, identity in enumerate(identities):
        assert values(stream(ottla_cluster, f"from=end&partition={number}&limit=1", identity)) == [3 + number]


def test_an_offset_beyond_the_end_is_awaited_also_after_a_reconnect(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(2), partitions=1)
    assert get(ottla_cluster, "/v1/topics/orders/records?from=5", {}) == "[]"
    url = f"http://{next(iter(ottla_cluster))}/v1/topics/orders/records?from=5&limit=1"
    again = {**EVENTS, "Last-Event-ID": opening_id(ottla_cluster, "from=5")}
    with contextlib.ExitStack() as stack:
        requests = [urllib.request.Request(url, headers=headers) for headers in (EVENTS, again)]
        responses = [stack.enter_context(urllib.request.urlopen(each, timeout=TIMEOUT_S)) for each in requests]
        send(ottla_cluster, range(2, 7), partitions=1)
        assert [values(parsed(each.read().decode())) for each in responses] == [[5], [5]]


def test_an_id_beyond_the_end_is_stale(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(2), partitions=1)
    (error,) = stream(ottla_cluster, "partition=0&limit=1", "0:5")
    assert (error.name, error.data["code"]) == ("error", "OTTLA-LOG-TRUNCATED")
    send(ottla_cluster, range(2, 3), partitions=1)
    assert values(stream(ottla_cluster, "partition=0&limit=1", error.identity)) == [2]


def test_a_group_or_an_offset_below_the_start_gives_a_gap(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(10), partitions=1)
    with sync.connect(ottla_cluster) as client:
        client.admin.set_offsets("billing", "earliest", topics=["orders"])
        client.admin.delete_records("orders", {0: 6})
    for query in ("group=billing", "from=0"):
        gap, record = stream(ottla_cluster, f"{query}&limit=1")
        assert (gap.name, gap.data, values([record])) == ("gap", {"partition": 0, "from": 0, "to": 6}, [6])


def test_a_refused_reconnect_lets_a_browser_return(ottla_cluster: LocalCluster, monkeypatch) -> None:
    monkeypatch.setattr(event_tails, "TAILS_MAX", 0)
    send(ottla_cluster, range(3), partitions=1)
    path = "/v1/topics/orders/records?partition=0"
    assert refused(ottla_cluster, path, EVENTS) == (503, "OTTLA-TOO-MANY-STREAMS")
    text = get(ottla_cluster, path, {**EVENTS, "Last-Event-ID": "0:1"})
    assert text.startswith("retry: 2000\n\n")
    assert "id: " not in text
    assert [(event.name, event.data["code"]) for event in parsed(text)] == [("error", "OTTLA-TOO-MANY-STREAMS")]


def test_an_id_that_is_none_is_a_problem(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(3))
    other = id_of_positions("another topic", {0: EventPosition(1)})
    (event,) = stream(ottla_cluster, "limit=1")
    for query, identity in (
        ("", "yesterday"),
        ("", "0:1"),
        ("", "~"),
        ("", other),
        ("", event.identity[:-3]),
        ("partition=1", event.identity),
        ("partition=1", id_of_partition("t", 2, EventPosition(6))),
        ("partition=1", "1:" + "9" * 19),
    ):
        headers = {**EVENTS, "Last-Event-ID": identity}
        path = f"/v1/topics/orders/records?{query}"
        assert refused(ottla_cluster, path, headers) == (400, "OTTLA-INVALID-EVENT-ID")
    assert refused(ottla_cluster, "/v1/topics/absent/records", EVENTS)[0] == 404


def test_a_group_shows_where_to_begin_and_is_left_alone(ottla_cluster: LocalCluster) -> None:
    send(ottla_cluster, range(5), partitions=1)
    with (
        sync.connect(ottla_cluster) as client,
        client.consumer("orders", group="billing", auto_commit=False) as consumer,
    ):
        for _ in range(3):
            next(consumer)
        consumer.commit()
    for _ in range(2):
        shown = json.loads(get(ottla_cluster, "/v1/topics/orders/records?group=billing", {}))
        assert [record["offset"] for record in shown] == [3, 4]
    assert values(stream(ottla_cluster, "group=billing&limit=2")) == [3, 4]
    assert json.loads(get(ottla_cluster, "/v1/groups/billing", {}))["lag"] == 2
    path = "/v1/topics/orders/records?group=nobody"
    assert refused(ottla_cluster, path, {}) == (404, "OTTLA-GROUP-ID-NOT-FOUND")


def test_a_reader_that_takes_nothing_is_dropped(ottla_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    dropped = threading.Event()
    monkeypatch.setattr(events, "STALL_S", 0.2)
    monkeypatch.setattr(events, "log", SimpleNamespace(info=lambda *_, **__: dropped.set()))
    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        for _ in range(40):
            producer.send("orders", b"x" * 500_000, partition=0)
    host, _, port = next(iter(ottla_cluster)).rpartition(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as reader:
        reader.sendall(
            f"GET /v1/topics/orders/records HTTP/1.1\r\nhost: {host}\r\naccept: text/event-stream\r\n\r\n".encode()
        )
        assert dropped.wait(TIMEOUT_S)
        taken = 0
        with contextlib.suppress(ConnectionResetError):
            while found := reader.recv(1 << 20):
                taken += len(found)
        assert taken < 20_000_000  # only the bytes that were in the kernels' buffers
