"""The rules of the diagnosis, and `ottla doctor`, for the descriptions that nodes send."""

import re

import msgspec
import pytest

from ottla.broker.diagnosis.findings import ADVICE, ERROR, WARNING, Finding
from ottla.broker.diagnosis.programs import FailedApplication, FailingConnector
from ottla.broker.diagnosis.rules import diagnose, presented
from ottla.broker.diagnosis.transactions import Transactions, transaction_problems
from ottla.cli.cluster import doctor
from ottla.cli.cluster.kafka_probe import probe_kafka
from ottla.cli.main import run
from ottla.client.admin import NodeDescription
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.balance import BalanceDescription
from ottla.protocol.health import Outlier
from ottla.protocol.metadata import BrokerEndpoint, TopicMetadata
from ottla.protocol.nodes import DiskForecast, TlsDescription
from ottla.protocol.progress import Progress
from ottla.protocol.transactions import ListedTransaction
from tests.helpers.diagnosis import diagnosis_of, examine, observation

from .descriptions import VOTERS, node, three, topic

pytestmark = pytest.mark.slow


def said(found: list[Finding], severity: str) -> str:
    return " ".join(finding.text for finding in found if finding.severity == severity)


def test_a_healthy_cluster_is_healthy() -> None:
    assert examine(three(), (topic((1, 2, 3)),)) == []


def test_nodes_that_are_down_fenced_drained_or_full_are_named() -> None:
    found = examine(three(node(1, drained=True), node(2, runs=False), node(3, fenced=True, free=5 << 20)), ())
    assert "n2 at b:1 does not answer: gone" in said(found, ERROR)
    assert "n3 answers, but is fenced" in said(found, ERROR)
    assert "n3 has 5 MiB" in said(found, WARNING)
    assert "n1 is drained" in said(found, ADVICE)


def test_a_full_disk_is_reported_once() -> None:
    def findings(free: int) -> list[Finding]:
        first, outliers = node(1, free=free), (Outlier(1, "disk_full", "its disk is full", is_degraded=True),)
        details = msgspec.structs.replace(first.details, outliers=outliers, disk_forecast=DiskForecast("/d", 0, 1))
        return [
            each for each in examine(three(NodeDescription(first.endpoint, details, None)), ()) if "full" in each.text
        ]

    assert [each.severity for each in findings(0)] == [ERROR]
    assert "n1 is degraded" in said(findings(1 << 40), WARNING), "only one of its disks is full"


def test_a_decommissioned_node_that_is_stopped_is_to_be_removed() -> None:
    gone = node(3, runs=False, drained=True, fenced=True)
    found = examine(three(gone), (topic((1, 2), replicas=(1, 2)),))
    (about,) = (each for each in found if "n3" in each.text)
    assert about.remedy == "To remove it: ottla node decommission 3"
    assert not any("undrain" in each.remedy for each in found)
    (error,) = (each for each in examine(three(gone), (topic((1, 2)),)) if "n3" in each.text)
    assert "ottla node decommission 3" in error.remedy, "it still has replicas"


def test_a_drained_node_does_not_take_over() -> None:
    led_by_another = (topic((1, 2, 3), leader=2),)
    assert "does not lead 1 of 1" in said(examine(three(), led_by_another), ADVICE)
    assert "does not lead" not in said(examine(three(node(1, drained=True)), led_by_another), ADVICE)


def test_a_node_whose_address_another_one_has_is_to_be_removed() -> None:
    new = {"host": "a", "kafka_host": "k1"}
    found = examine(three(node(1, fenced=True), node(3, **new)), ())
    assert said(found, ERROR) == "", "the old node is neither fenced nor at a wrong Kafka address"
    (finding,) = (each for each in found if "n1" in each.text)
    assert finding.text.startswith("n1 is gone: n3 runs at its address, with another data directory.")
    assert finding.remedy.endswith("ottla node decommission 1")
    assert "None of the quorum's 3 voters may fail." in said(found, WARNING)


def test_leaderless_and_under_replicated_partitions_are_distinguished() -> None:
    assert "t-0 has no leader" in said(examine(three(), (topic((), leader=None),)), ERROR)
    found = examine(three(), (topic((1,), (1, 2), (1, 2, 3)),))
    assert "t-0 has fewer in-sync replicas" in said(found, ERROR)
    assert "t-1 has replicas that are not in sync" in said(found, WARNING)
    assert not said(examine(three(), (topic((1,), min_insync_replicas="1"),)), ERROR)


@pytest.mark.parametrize(
    ("nodes", "topics", "code"),
    [
        ((), (topic((1, 2, 3)),), 0),
        ((node(1, drained=True),), (), 0),
        ((node(1, fenced=True), node(3, host="a")), (), 1),
        ((node(3, runs=False),), (), 1),
        ((), (topic((1, 2)),), 1),
    ],
    ids=["healthy", "advice", "a node is gone", "a node is silent", "a replica is missing"],
)
def test_the_exit_code_shows_whether_something_is_wrong(
    nodes: tuple[NodeDescription, ...], topics: tuple[TopicMetadata, ...], code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "with_client", lambda servers, work: diagnosis_of(three(*nodes), topics).problems)
    assert run(["doctor", "--strict"]) == code
    has_error = bool(said(examine(three(*nodes), topics), ERROR))
    assert run(["doctor"]) == has_error, "programs rely on it that a warning is no failure"


def test_a_replica_that_is_being_added_is_not_missing() -> None:
    moving = topic((1, 2))
    added = msgspec.structs.replace(moving.partitions[0], adding=(3,))
    assert examine(three(), (msgspec.structs.replace(moving, partitions=(added,)),)) == []


def test_topics_that_one_lost_disk_would_lose_are_named() -> None:
    assert "t has only one replica" in said(examine(three(), (topic((1,), replicas=(1,)),)), WARNING)
    assert "min.insync.replicas=1" in said(examine(three(), (topic((1, 2, 3), min_insync_replicas="1"),)), ADVICE)


def test_two_replicas_are_no_finding_if_the_cluster_adds_the_third() -> None:
    def findings(mode: str, **state: bool) -> str:
        two = topic((1, 2), replicas=(1, 2))
        two = msgspec.structs.replace(two, partitions=(msgspec.structs.replace(two.partitions[0], **state),))
        details = msgspec.structs.replace(node(1).details, balance=BalanceDescription(mode))
        return said(examine(three(NodeDescription(node(1).endpoint, details, None)), (two,)), ADVICE)

    assert not findings("repair", gains_replicas=True)
    for found in (findings("off", gains_replicas=True), findings("repair", gains_replicas=True, pinned=True)):
        assert "t has only two replicas" in found


def test_the_quorum_without_leader_and_of_even_size() -> None:
    assert "no leader" in said(examine(three(leader=None), ()), ERROR)
    four = (*VOTERS, (4, "d", 1))
    assert "4 voters" in said(examine(three(node(1, voters=four)), ()), ADVICE)


def test_nodes_that_advertise_the_same_kafka_address_are_named() -> None:
    found = examine(three(node(1, kafka_host="::1"), node(3, kafka_host="::1")), ())
    assert "n1, n3 all send Kafka clients to [::1]:9092." in said(found, ERROR)
    apart = examine(three(node(1, kafka_host="k2", kafka_port=9093), node(3, kafka_port=None, kafka_host="k2")), ())
    assert "all send" not in said(apart, ERROR)
    same_host = three(node(1, host="a", kafka_host=""), node(2, host="a", kafka_host=""))
    assert "n1, n2 all send Kafka clients to a:9092." in said(examine(same_host, ()), ERROR)


def test_kafka_addresses_that_send_clients_astray() -> None:
    found = examine(three(node(2, kafka_host="127.0.0.1"), node(3, kafka_port=None)))
    assert "n3 has no Kafka port" in said(found, ERROR)
    assert "n2 sends Kafka clients to 127.0.0.1:9092" in said(found, ERROR)


def test_the_addresses_for_another_network_are_checked_too() -> None:
    copied = examine(three(*(node(n, kafka_external=("localhost", 9094)) for n in (1, 2, 3))), ())
    assert said(copied, ERROR) == "n1, n2, n3 all send Kafka clients to localhost:9094."
    apart = [node(n, kafka_external=("localhost", 9093 + n)) for n in (1, 2, 3)]
    assert examine(three(*apart), ()) == []
    assert "n3 has no external Kafka port" in said(examine(three(*apart[:2]), ()), ERROR)


async def test_one_address_that_works_is_enough() -> None:
    async with cluster(kafka=True) as running:
        works, other = running.kafka_servers[0], running.servers[0]
        name = await _cluster_id(running)
        for first, second in ((works, other), (other, works)):
            host, _, port = second.rpartition(":")
            endpoint = msgspec.structs.replace(_endpoint(first), kafka_external=(host, int(port)))
            assert await probe_kafka(endpoint, name) is None


async def test_a_kafka_port_is_tried_as_a_client_would() -> None:
    async with cluster(kafka=True) as running:
        endpoint, other = _endpoint(running.kafka_servers[0]), _endpoint(running.servers[0])
        assert "another cluster" in (await probe_kafka(endpoint, "nobody's") or "")
        assert "does not speak" in (await probe_kafka(other, "x") or "")
        assert await probe_kafka(endpoint, await _cluster_id(running)) is None
    assert "cannot be reached" in (await probe_kafka(endpoint, "x") or "")


def _endpoint(address: str) -> BrokerEndpoint:
    host, _, port = address.rpartition(":")
    return BrokerEndpoint(1, "h", 1, kafka_port=int(port), kafka_host=host)  # type: ignore[arg-type]


async def _cluster_id(running: LocalCluster) -> str:
    from ottla.client.client import connect

    async with connect(running.servers) as client:
        return (await client.admin.describe_cluster()).cluster_id


def test_a_transaction_that_does_not_end_is_named() -> None:
    def listed(name: str, state: str, started_ms: int | None) -> ListedTransaction:
        return ListedTransaction(name, state, 1, 0, 60_000, started_ms, 0, ())  # type: ignore[arg-type]

    known = [
        listed("slow", "PrepareCommit", 0),
        listed("young", "Ongoing", 50_000),
        listed("done", "CompleteCommit", 0),
    ]
    assert "slow should have ended 40 s ago" in said(
        list(transaction_problems(Transactions(known, (), 100_000))), ERROR
    )
    assert len(list(transaction_problems(Transactions(known, (), 100_000)))) == 1


def test_certificates_that_end_soon_are_named() -> None:
    day_ms = 86_400_000

    def told(tls: TlsDescription | None) -> list[tuple[bool, str]]:
        known = node(1)
        assert known.details is not None
        with_tls = NodeDescription(known.endpoint, msgspec.structs.replace(known.details, tls=tls), None)
        cluster = three(with_tls)
        return [(found.severity == ERROR, found.text) for found in examine(cluster, now_ms=100 * day_ms)]

    assert told(None) == told(TlsDescription(None)) == told(TlsDescription(121 * day_ms)) == []
    assert told(TlsDescription(121 * day_ms - 1)) == [(False, "The certificate of n1 expires in 20 days.")]
    assert told(TlsDescription(99 * day_ms)) == [(True, "The certificate of n1 has expired.")]
    assert told(TlsDescription(200 * day_ms, problem="x")) == [(False, "n1 still uses an old certificate.")]
    assert told(TlsDescription(None, problem="x", needed=True)) == [(True, "n1 does not accept TLS: x")]
    assert told(TlsDescription(None, exposed_files=("a.key",))) == []
    [(is_error, what)] = told(TlsDescription(200 * day_ms, needed=True, exposed_files=("a.key",)))
    assert not is_error
    assert "other users of its machine can read a.key" in what


def test_topics_inherit_the_min_insync_replicas_of_the_cluster() -> None:
    inheriting, own, defaults = topic((1, 2)), topic((1, 2), min_insync_replicas="2"), {"min.insync.replicas": "3"}
    assert "fewer in-sync replicas" in said(examine(three(), (inheriting,), defaults=defaults), ERROR)
    assert not said(examine(three(), (own,), defaults=defaults), ERROR)


def test_a_dead_node_is_one_problem() -> None:
    dead = three(node(3, runs=False, fenced=True))
    (found,) = examine(dead, (topic(*[(1, 2)] * 144),))
    assert (found.code, found.subject) == ("OTTLA-NODE-SILENT", "node:3")
    assert found.facts["effects"] == ("OTTLA-VOTERS", "OTTLA-BEHIND")
    assert "and 139 more have replicas that are not in sync" in found.text


def test_an_offline_partition_comes_before_its_dead_node() -> None:
    alone = msgspec.structs.replace(topic((), replicas=(3,), leader=None), name="zebra")
    found = examine(three(node(3, runs=False, fenced=True)), (topic(*[(1, 2)] * 144), alone))
    assert [(each.code, each.subject) for each in found][:2] == [
        ("OTTLA-NO-LEADER", "topic:zebra"),
        ("OTTLA-NODE-SILENT", "node:3"),
    ]


@pytest.mark.parametrize("leader", [None, 1], ids=["the leader has resigned", "it has not noticed yet"])
def test_without_a_majority_the_offline_partitions_are_unknown(leader: int | None) -> None:
    found = diagnosis_of(three(node(2, runs=False), node(3, runs=False), leader=leader), (topic((1, 2, 3)),))
    assert (found.leaderless, found.under_replicated, found.is_serving) == (None, None, False)
    if leader is None:
        (problem,) = found.problems
        assert (problem.code, problem.facts["idle"]) == ("OTTLA-NO-QUORUM-LEADER", (2, 3))


def test_a_problem_that_a_user_may_not_see_is_counted() -> None:
    failing = [FailingConnector("pay", f"c{number}", "the password hunter2 is wrong") for number in range(25)]
    seen = observation(three(), connectors=failing)
    (hidden,) = presented(seen, diagnose(seen), lambda operation, *_: operation == "describe").problems
    assert (hidden.severity, hidden.code, hidden.facts) == (WARNING, "OTTLA-CONNECTOR-FAILING", {"count": 25})
    assert "hunter2" not in str(hidden)
    *shown, rest = presented(seen, diagnose(seen), lambda *_: True).problems
    assert (len(shown), rest.facts, shown[0].facts) == (20, {"count": 5}, {"workers": "pay"})


def test_an_application_whose_workers_were_killed_is_one_problem() -> None:
    def stopped(behind_s: float) -> list[Progress]:
        return [Progress("shop", name, None, "streams", "stopped", lag=5, behind_s=behind_s) for name in "ab"]

    assert examine(three(), groups=stopped(10)) == [], "it may be restarting"
    lately = [msgspec.structs.replace(each, since_ms=0) for each in stopped(120)]
    assert examine(three(), groups=lately, now_ms=10_000) == [], "it had a backlog when it was stopped"
    (found,) = examine(three(), groups=stopped(120))
    assert (found.severity, found.code, found.subject) == (WARNING, "OTTLA-APPLICATION-STOPPED", "streams:shop")
    (found,) = examine(three(), groups=stopped(120), applications=[FailedApplication("shop", "KeyError")])
    assert (found.code, "KeyError" in found.text) == ("OTTLA-APPLICATION-FAILED", True)
    assert ("describe", "topic", "b") in found.needs


def test_no_remedy_for_an_application_deletes_a_part_of_its_state() -> None:
    stopped = Progress("shop", "orders", None, "streams", "stopped", lag=5, behind_s=120)
    for seen in ({"groups": [stopped]}, {"applications": [FailedApplication("shop", "KeyError")]}):
        (found,) = examine(three(), **seen)
        assert re.findall(r"ottla \w+ \w+", found.remedy) == ["ottla streams reset"]


def test_a_team_is_not_told_to_change_the_retention_of_another_team() -> None:
    seen = observation(three(), groups=[Progress("a.g", "b.t", None, "consumer", "behind", lag=5, risk="size")])
    (own,) = presented(seen, diagnose(seen), lambda *_: True).faults
    (foreign,) = presented(seen, diagnose(seen), lambda operation, *_: operation == "describe", is_team=True).faults
    assert ("ask the owner of b.t" in own.remedy, "ask the owner of b.t" in foreign.remedy) == (False, True)
