"""The figures that health, status, topic, bench and the demonstration compute from the nodes' answers."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, strategies as st
from msgspec import structs

from ottla.broker.diagnosis.membership import idle_voters, replaced_voters, spare_voters
from ottla.cli.cluster import health as health_module
from ottla.cli.cluster.health import _show
from ottla.cli.cluster.start import _announce, name_the_owner, parse_pairs
from ottla.cli.cluster.status import _show as _show_status
from ottla.cli.demo import DemoFailed, FileDigests, check_tallies, read_sources
from ottla.cli.manage.quorum import rows_of
from ottla.cli.manage.topics import describe
from ottla.cli.output import Output
from ottla.cli.records.bench import nearest_rank, summarize_latencies
from ottla.cli.records.positions import TimestampPosition, parse_position
from ottla.client.admin import ClusterDescription, NodeDescription, PartitionDescription, TopicDescription
from ottla.common.command_errors import UsageProblem
from ottla.protocol.addresses import Address
from ottla.protocol.admin import ConfigEntry
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import BrokerEndpoint, PartitionMetadata, TopicMetadata
from ottla.protocol.nodes import DescribeNodeResponse
from tests.helpers.diagnosis import status_of

VOTERS = [[1, "a", 1], [2, "b", 2], [3, "c", 3]]


def observe(seeds, probe, ready, unsettled=lambda host, port: None):
    return health_module.observe(seeds, probe, ready, unsettled, lambda host, port: None)


def account(leader: int | None) -> dict[str, Any]:
    return {"state": "ready", "quorum_leader": leader, "quorum_term": 7, "voters": VOTERS}


def test_healthy_is_all_voters_ready_and_a_leader() -> None:
    health = observe([("a", 1)], lambda host, port: account(2), lambda host, port: True)
    assert health["healthy"]
    assert [row["address"] for row in health["nodes"]] == ["a:1", "b:2", "c:3"]
    assert not observe([("a", 1)], lambda host, port: account(None), lambda host, port: True)["healthy"]
    assert not observe([("a", 1)], lambda host, port: account(2), lambda host, port: host != "c")["healthy"]


def test_an_observer_that_is_not_settled_makes_the_cluster_unhealthy(capsys: pytest.CaptureFixture[str]) -> None:
    seen = observe(
        [("a", 1)],
        lambda host, port: account(2) | {"members": [*VOTERS, [4, "d", 4]]},
        lambda host, port: True,
        lambda host, port: "it must still take over 3 replicas of n5." if host == "d" else None,
    )
    assert not seen["healthy"]
    _show(seen, Output.table)
    assert "n4 is not settled: it must still take over 3 replicas of n5." in capsys.readouterr().err


def test_the_leader_is_known_although_the_named_node_is_isolated() -> None:
    seen = observe([("a", 1)], lambda host, port: account(None if host == "a" else 2), lambda host, port: host != "a")
    assert (seen["healthy"], seen["quorum_leader"]) == (False, 2)


def test_a_voter_that_nobody_named_counts_too() -> None:
    health = observe([("a", 1)], lambda host, port: None if host == "b" else account(1), lambda host, port: True)
    assert not health["healthy"]
    assert [row["state"] for row in health["nodes"]] == ["ready", "unreachable", "ready"]


def test_before_bootstrap_there_are_only_the_named_nodes() -> None:
    forming = {"state": "forming", "version": "x"}
    health = observe(
        [("a", 1), ("z", 9)], lambda host, port: forming if host == "a" else None, lambda host, port: False
    )
    assert [(row["address"], row["state"]) for row in health["nodes"]] == [("a:1", "forming"), ("z:9", "unreachable")]


def partition(number: int, leader: int | None, isr: tuple[int, ...]) -> PartitionMetadata:
    return PartitionMetadata(number, leader, 4, 5, (1, 2, 3), isr)  # type: ignore[arg-type]


def test_status_counts_what_is_in_trouble() -> None:
    reported = DescribeNodeResponse(1, "ready", "0.1.0", 1, 7, 10, 10, ((1, "a", 1),), 2, 3, 100, 200, 1.25)  # type: ignore[arg-type]
    nodes = (
        NodeDescription(BrokerEndpoint(1, "a", 1), reported, None),  # type: ignore[arg-type]
        NodeDescription(BrokerEndpoint(2, "b", 2, fenced=True), None, "gone"),  # type: ignore[arg-type]
        NodeDescription(BrokerEndpoint(3, "c", 3), None, "gone"),  # type: ignore[arg-type]
    )
    cluster = ClusterDescription("id", 9, 1, 1, 7, nodes)  # type: ignore[arg-type]
    partitions = (partition(0, 1, (1, 2, 3)), partition(1, 1, (1,)), partition(2, None, ()))
    topic = TopicMetadata(ErrorCode.NONE, "t", "tid", partitions)  # type: ignore[arg-type]
    document = status_of(cluster, (topic,))
    assert (document["partitions"], document["under_replicated"], document["leaderless"]) == (3, 2, 1)
    assert [node["state"] for node in document["nodes"]] == ["ready", "fenced", "unreachable"]
    assert [node["quorum"] for node in document["nodes"]] == ["leader", "observer", "observer"]
    assert document["nodes"][0]["free_bytes"] == 200


def test_status_shows_every_kafka_address(capsys: pytest.CaptureFixture[str]) -> None:
    endpoints = (
        BrokerEndpoint(1, "a", 1, kafka_port=9092, kafka_host="a", kafka_external=("localhost", 9094)),  # type: ignore[arg-type]
        BrokerEndpoint(2, "b", 2, kafka_port=9092),  # type: ignore[arg-type]
    )
    nodes = tuple(NodeDescription(endpoint, None, "gone") for endpoint in endpoints)
    document = status_of(ClusterDescription("id", 9, 1, 1, 7, nodes), ())  # type: ignore[arg-type]
    assert [(node["kafka"], node["kafka_external"]) for node in document["nodes"]] == [
        ("a:9092", "localhost:9094"),
        ("*:9092", None),
    ]
    _show_status(document, Output.table)
    assert "a:9092, localhost:9094" in capsys.readouterr().out


@pytest.mark.parametrize(("answers", "lost"), [(5, [5]), (1, []), (None, [])])
def test_a_voter_is_lost_only_if_another_node_responds_at_its_address(answers: int | None, lost: list[int]) -> None:
    voters = ((1, "a", 1), (2, "b", 2))
    there, reported = (
        None
        if number is None
        else DescribeNodeResponse(number, "ready", "0.1.0", 2, 7, 10, 10, voters, 2, 3, 100, 200, 1.25)  # type: ignore[arg-type]
        for number in (answers, 2)
    )
    registered = (BrokerEndpoint(1, "a", 1), BrokerEndpoint(4, "a", 1), BrokerEndpoint(5, "a", 1))  # type: ignore[arg-type]
    nodes = tuple(NodeDescription(endpoint, there, None) for endpoint in registered)
    nodes += (NodeDescription(BrokerEndpoint(2, "b", 2), reported, None),)  # type: ignore[arg-type]
    found = replaced_voters(ClusterDescription("id", 9, 2, 1, 7, nodes))  # type: ignore[arg-type]
    assert [*found.values()] == [*lost]


def test_a_partition_whose_leader_cannot_be_asked_is_shown_all_the_same() -> None:
    described = PartitionDescription(partition(0, None, (1,)), None, None, None, "no leader")
    (row,) = describe(TopicDescription("t", "tid", {}, (described,)), ())["partitions"]  # type: ignore[arg-type]
    assert row["end"] is None
    assert row["problem"] == "no leader"
    assert row["isr"] == [1]


@given(st.lists(st.floats(0, 100), min_size=1, max_size=300), st.floats(0, 100))
def test_a_percentile_is_the_smallest_value_that_so_many_do_not_exceed(values: list[float], percent: float) -> None:
    ordered = sorted(values)
    index = nearest_rank(len(ordered), percent)
    assert (index + 1) * 100 >= percent * len(ordered) or index == len(ordered) - 1
    assert index == 0 or index * 100 < percent * len(ordered)


def test_latencies_are_milliseconds() -> None:
    shown = summarize_latencies([number / 1000 for number in range(1, 1001)])
    assert shown == {"p50": 500.0, "p95": 950.0, "p99": 990.0, "p99.9": 999.0, "max": 1000.0}
    assert summarize_latencies([]) == {}


def test_where_to_begin() -> None:
    for text, place in (
        ("start", "earliest"),
        ("Earliest", "earliest"),
        ("end", "latest"),
        ("latest", "latest"),
        ("17", 17),
    ):
        assert parse_position(text, "--from") == place
    assert parse_position("@2026-11-01T00:00Z", "--to") == TimestampPosition(1_793_491_200_000)
    for text in ("-1", "@-1y", "@", "@2026-13-01", "@1", "newest", "", "²"):
        with pytest.raises(UsageProblem):
            parse_position(text, "--from")


def test_pairs() -> None:
    assert parse_pairs(["a.b=c=d", "x="]) == {"a.b": "c=d", "x": ""}


async def test_a_taken_port_names_its_owner() -> None:
    import asyncio
    import os

    from ottla.broker.settings import Settings

    server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    error = name_the_owner(Settings(http=f"127.0.0.1:{port}"))
    server.close()
    assert f"127.0.0.1:{port} is taken by pid {os.getpid()} (" in str(error)
    assert str(error).endswith("Use --http HOST:PORT, or stop it.")


def test_a_started_node_names_all_its_addresses(capsys: pytest.CaptureFixture[str]) -> None:
    from ottla.broker.settings import Settings

    node: Any = SimpleNamespace(
        settings=Settings(), port=7080, kafka_port=9092, external_kafka=None, external_http=None
    )
    _announce(node)
    node.external_kafka = Address("localhost", 9094)
    _announce(node)
    one, two = capsys.readouterr().err.splitlines()
    assert one.startswith("Ready: http 127.0.0.1:7080, kafka 127.0.0.1:9092, data ")
    assert two.startswith("Ready: http 127.0.0.1:7080, kafka 127.0.0.1:9092, external kafka localhost:9094, data ")


def tally(*lines: tuple[str, bytes]) -> dict[str, tuple[str, int]]:
    counted = FileDigests()
    for name, line in lines:
        counted.add(name, [line])
    return counted.result()


def test_the_demonstration_notices_loss_repetition_and_disorder() -> None:
    sent = [("f", b"1"), ("g", b"x"), ("f", b"2")]
    check_tallies(tally(*sent), tally(sent[1], sent[0], sent[2]))  # order matters within a file only
    for wrong in (sent[:2], [*sent, sent[2]], sent[::-1], [*sent, ("h", b"new")], sent[1:2]):
        with pytest.raises(DemoFailed):
            check_tallies(tally(*sent), tally(*wrong))


def test_the_demonstration_streams_every_file_with_a_line(tmp_path: Path) -> None:
    (tmp_path / "a.py").write_bytes(b"1\n2\n3")
    (tmp_path / "b.py").write_bytes(b"1\n2\n")
    (tmp_path / "c.py").write_bytes(b"1\n")
    (tmp_path / "empty.py").write_bytes(b"")
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "d.py").write_bytes(b"1\n")
    found = [(source.name, len(source.lines)) for source in read_sources(tmp_path)]
    assert found == [("a.py", 3), ("b.py", 2), ("c.py", 1)]


def test_a_topic_is_shown_with_what_holds_for_it() -> None:
    entries = [
        ConfigEntry("retention.ms", "-1", "topic", "long"),
        ConfigEntry("min.cleanable.dirty.ratio", "0.5", "default", "double"),
        ConfigEntry("cleanup.policy", "delete", "default", "list"),
    ]
    document = describe(TopicDescription("t", "tid", {"retention.ms": "-1"}, ()), entries)  # type: ignore[arg-type]
    assert document["configs"] == {"retention.ms": "-1"}
    assert document["effective"] == {
        "retention.ms": -1,
        "min.cleanable.dirty.ratio": 0.5,
        "cleanup.policy": "delete",
    }


def test_health_names_who_is_ill(capsys: pytest.CaptureFixture[str]) -> None:
    seen = observe([("a", 1)], lambda host, port: account(1) if host != "b" else None, lambda host, port: host != "c")
    _show(seen, Output.table)
    assert "Not healthy: quorum leader n1, term 7; not ready: n2, n3." in capsys.readouterr().err


def test_the_voters_are_listed_with_what_they_lack() -> None:
    voters = ((1, "a", 1), (2, "b", 2), (3, "c", 3))
    reported = DescribeNodeResponse(1, "ready", "0.1.0", 1, 7, 20, 20, voters, 2, 3, 1, 2, 1.25)  # type: ignore[arg-type]
    lags = structs.replace(reported, node_id=2, applied_index=15)
    nodes = (
        NodeDescription(BrokerEndpoint(1, "a", 1), reported, None),  # type: ignore[arg-type]
        NodeDescription(BrokerEndpoint(2, "b", 2, "r2"), lags, None),  # type: ignore[arg-type]
        NodeDescription(BrokerEndpoint(3, "c", 3, fenced=True), None, "gone"),  # type: ignore[arg-type]
    )
    cluster = ClusterDescription("id", 9, 1, 1, 7, nodes)  # type: ignore[arg-type]
    assert [(row["role"], row["answers"], row["behind"], row["rack"]) for row in rows_of(cluster)] == [
        ("leader", True, 0, None),
        ("voter", True, 5, "r2"),
        ("voter", False, None, None),
    ]
    assert spare_voters(cluster) == 0
    assert spare_voters(replace(cluster, nodes=nodes[:1])) < 0


def test_a_voter_whose_address_another_node_has_takes_no_part() -> None:
    voters = ((1, "a", 1), (2, "b", 2), (3, "c", 3))
    reported = DescribeNodeResponse(1, "ready", "0.1.0", 1, 7, 20, 20, voters, 2, 3, 1, 2, 1.25)  # type: ignore[arg-type]
    other, second = structs.replace(reported, node_id=4), structs.replace(reported, node_id=2)
    for third in (
        NodeDescription(BrokerEndpoint(3, "c", 3), other, None),  # type: ignore[arg-type]
        NodeDescription(BrokerEndpoint(3, "c", 3, fenced=True), structs.replace(reported, node_id=3), None),  # type: ignore[arg-type]
    ):
        nodes = (
            NodeDescription(BrokerEndpoint(1, "a", 1), reported, None),  # type: ignore[arg-type]
            NodeDescription(BrokerEndpoint(2, "b", 2), second, None),  # type: ignore[arg-type]
            third,
        )
        cluster = ClusterDescription("id", 9, 1, 1, 7, nodes)  # type: ignore[arg-type]
        assert (spare_voters(cluster), idle_voters(cluster)) == (0, [3])
    assert [row["answers"] for row in rows_of(replace(cluster, nodes=(*nodes[:2], nodes[2])))] == [True] * 3
    strange = NodeDescription(BrokerEndpoint(3, "c", 3), other, None)  # type: ignore[arg-type]
    assert [row["answers"] for row in rows_of(replace(cluster, nodes=(*nodes[:2], strange)))] == [True, True, False]
