"""What the commands, the REST API and the metrics show of automatic moves, and how commands pin partitions."""

import json
import shutil
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, get_args
from urllib.request import urlopen

import msgspec
import pytest

from ottla.broker.api.security.audited_changes import automatic_change
from ottla.broker.diagnosis.balance import OBSTACLES, PAUSES, REASONS, describe_takeover
from ottla.broker.diagnosis.findings import ADVICE, WARNING
from ottla.broker.security.audit import Audit
from ottla.broker.server.node_report import describe_balance
from ottla.cli.cluster import status
from ottla.cli.cluster.upgrade_check import order_of
from ottla.cli.main import run
from ottla.client.admin import ClusterDescription
from ottla.client.testing import cluster
from ottla.protocol.balance import BalanceDescription, ReplacedNode
from ottla.raft.controller.balance_manager import BalanceManager
from ottla.raft.controller.balance_planner import Obstacle
from ottla.raft.controller.controller import SETTLING_S, Controller
from ottla.raft.controller.sessions import DirectoryStatus, DiskUsage, Heartbeat, PauseReason
from ottla.raft.metadata.commands import AutomaticMove, RetireNode
from ottla.raft.metadata.image import MoveReason, empty_image
from tests.helpers.diagnosis import examine, status_of
from tests.helpers.polling import wait_until
from tests.raft.controller.planned_cluster import Cluster

from .descriptions import node, three, topic

pytestmark = pytest.mark.slow

DEADLINE_S = 60.0


def reporting(balance: BalanceDescription, known: ClusterDescription | None = None, **more) -> ClusterDescription:
    known, fields = known or three(), {"balance": balance, **more}
    nodes = (
        replace(each, details=each.details and msgspec.structs.replace(each.details, **fields)) for each in known.nodes
    )
    return replace(known, nodes=tuple(nodes))


def replaced(replicas: int, *, is_automatic: bool) -> ClusterDescription:
    voters = ((2, "b", 1),)
    known = three(node(1, runs=False, fenced=True), node(2, voters=voters), node(3, host="a", voters=voters), leader=2)
    entry = ReplacedNode(1, 3, replicas, is_automatic)
    return reporting(BalanceDescription("balance" if is_automatic else "off", replaced=(entry,)), known)


def test_every_reason_pause_and_obstacle_has_a_text() -> None:
    assert {*REASONS, ""} == {*get_args(MoveReason)}
    assert {*PAUSES, "", "settling"} == {*get_args(PauseReason)}
    assert {*OBSTACLES} == {*get_args(Obstacle)}


def test_status_and_doctor_show_moves_pauses_and_obstacles(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    known = reporting(BalanceDescription("repair", "upgrade", {"repair": 2}, {"repair": 7}, {"pinned": 1}))
    monkeypatch.setattr(status, "with_client", lambda servers, work: (status_of(known, ()), None))
    assert run(["status"]) == 0
    shown = capsys.readouterr().out
    assert "mode repair; moving 2, waiting 7" in shown
    assert "repair: moving 2, waiting 7 (a node has been away" in shown
    assert "paused: an upgrade is not finished. To see what is missing: ottla upgrade status" in shown
    (finding,) = examine(known, ())
    assert finding.text == "1 partition of a lost node cannot be repaired because of a pin."
    assert finding.remedy.endswith("--unpin")
    assert f"{finding.text} {finding.remedy}" in shown


def test_a_replacement_needs_a_command_only_if_it_is_not_automatic() -> None:
    (finding,) = examine(replaced(4, is_automatic=True), ())
    (problem,) = status_of(replaced(4, is_automatic=True), ())["problems"]
    assert finding.remedy.startswith("n3 takes over its 4 replicas automatically.")
    assert problem.endswith(finding.remedy)
    (folded,) = examine(replaced(1, is_automatic=True), (topic((2,), replicas=(2, 1), leader=2),))
    assert folded.facts["effects"] == ("OTTLA-BEHIND",)
    assert examine(replaced(0, is_automatic=True), ()) == []
    assert status_of(replaced(0, is_automatic=True), ())["problems"] == []
    (finding,) = examine(replaced(0, is_automatic=False), ())
    assert (finding.severity, finding.remedy) == (ADVICE, "To remove it: ottla node decommission 1")


def test_a_takeover_during_an_upgrade_is_automatic() -> None:
    known = replaced(1, is_automatic=True)
    known = reporting(msgspec.structs.replace(known.balance, paused="upgrade"), known)
    takeover, *_ = examine(known, (topic((2,), replicas=(2, 1), leader=2),))
    assert "automatically" in takeover.remedy
    assert order_of(known) == [3, 2]


def test_doctor_names_a_log_directory_that_may_be_a_mount_point() -> None:
    findings = examine(reporting(BalanceDescription("balance"), replaced_directories=("/disk2",)), ())
    assert findings[0].text == "n1 found /disk2 empty in the last day, and copies its replicas there."


def test_doctor_names_quarantined_directories() -> None:
    first, _, _, second, *_ = examine(
        reporting(BalanceDescription("balance"), dropped=("/a",), quarantined=("/b",)), ()
    )
    assert (first.severity, first.text) == (WARNING, "n1 has dropped committed records that a new leader lacked: /a.")
    assert (second.severity, second.text) == (ADVICE, "n1 has quarantined damaged logs: /b.")


def test_a_takeover_is_not_promised_for_partitions_without_a_leader() -> None:
    known = Cluster(2)
    known.place("alone", (1,))
    known.place("t", (1, 2))
    known.stop(1)
    known.start(3, at=1)
    for text in "n3 takes over 1 of its 2 replicas automatically.", "n3 cannot take over its 1 replica:":
        (entry,) = describe_balance(known.image, known.held(), None, {}).replaced
        assert describe_takeover(entry).startswith(text)
        known.settle()


def test_moves_and_obstacles_within_nodes_are_counted() -> None:
    known, manager = Cluster(3), BalanceManager(None, None, (), None)

    def described(now: float) -> tuple[dict[str, int], dict[str, int]]:
        manager.poll(known.image, known.machine.replicas, "quorum", now)
        found = describe_balance(known.image, {}, manager.status, {"disk": 1})
        return found.moving, found.obstacles

    blocked = DirectoryStatus(is_blocked=True)
    manager.note(Heartbeat(1, 1, 0, directories=DirectoryStatus(moving=1)))
    manager.note(Heartbeat(2, 1, 0, disks=DiskUsage(100, 50), directories=blocked))
    manager.note(Heartbeat(3, 1, 0, disks=DiskUsage(100, 1), directories=blocked))  # the plan covers a full node
    assert described(0) == ({"disk": 2}, {"directory_full": 1})
    manager.note(Heartbeat(1, 1, 0))
    known.stop(2)
    assert described(5) == ({"disk": 1}, {})


def rebuilding(*replicas: int) -> Any:
    """Return a topic in which node 3 rebuilds the replica of node 1, the last one."""
    whole = topic((2,), replicas=replicas, leader=2)
    state = msgspec.structs.replace(whole.partitions[0], adding=(3,), removing=(1,), move="repair")
    return msgspec.structs.replace(whole, partitions=(state,))


def test_a_move_does_not_raise_the_replication_factor_or_the_minimum() -> None:
    assert status.summarize(rebuilding(2, 3, 1))["replication"] == 2
    assert not [each for each in examine(three(), (rebuilding(2, 3, 1),)) if "min.insync" in each.text]


def test_doctor_says_whether_a_repair_runs_or_is_held_back() -> None:
    def advice(known: Any, **obstacles: int) -> str:
        absent = reporting(BalanceDescription("repair", obstacles=obstacles), three(node(1, runs=False, fenced=True)))
        return " ".join(each.remedy for each in examine(absent, (known,)))

    waiting = topic((2,), replicas=(2, 1), leader=2)
    assert "After auto.balance.away.ms" in advice(waiting)
    assert "repairs are held back" in advice(waiting, pinned=1)
    assert "Others are rebuilding its replicas" in advice(rebuilding(2, 3, 1))
    assert "They are repaired automatically" in examine(three(), (rebuilding(2, 3, 1),))[0].remedy
    assert "node decommission 1" in examine(replaced(1, is_automatic=False), (waiting,))[0].remedy


@pytest.mark.parametrize(("replicas", "severity"), [((1,), WARNING), ((1, 2), ADVICE)])
def test_doctor_names_the_command_that_adds_copies(replicas: tuple[int, ...], severity: str) -> None:
    (finding,) = examine(three(), (topic(replicas, replicas=replicas),))
    assert finding.severity == severity
    assert finding.remedy.endswith("ottla partition move t --replicas 3")
    two_machines = three(node(2, machine="m"), node(3, machine="m"))
    commands = [each.remedy[-12:] for each in examine(two_machines, (topic(replicas, replicas=replicas),))]
    assert commands == ["--replicas 2"] * (len(replicas) == 1)


@pytest.mark.parametrize("mode", ["off", "repair", "balance"])
def test_doctor_names_internal_topics_that_get_no_third_replica(mode: str) -> None:
    offsets = msgspec.structs.replace(topic((1, 2), replicas=(1, 2)), name="__consumer_offsets")
    advice = [each.remedy for each in examine(reporting(BalanceDescription(mode)), (offsets,))]
    assert any(each.endswith("move __consumer_offsets --replicas 3") for each in advice) == (mode == "off")


def test_audit_lines_of_automatic_changes() -> None:
    image = empty_image("id", 3)
    assert automatic_change(AutomaticMove("t", 4, (1, 2), None, "disk"), image).detail == (
        "partition=4 before=1,2 move=cancelled reason=disk"
    )
    assert automatic_change(RetireNode(2), image)[:3] == ("delete", "node:2", "reason=replace")


def test_pins_more_replicas_and_a_lost_disk(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    def ottla(words: str, code: int = 0) -> str:
        assert run([*words.split(), "--servers", running.servers[0]]) == code
        printed = capfd.readouterr()
        return printed.out if "-o json" in words else printed.out + printed.err

    def partitions(field: str) -> list[Any]:
        return [row[field] for row in json.loads(ottla("partition ls t -o json"))]

    def get(path: str) -> str:
        with urlopen(f"http://{running.servers[0]}{path}", timeout=DEADLINE_S) as response:
            return response.read().decode()

    audited: list[str] = []
    monkeypatch.setattr(Audit, "add", lambda self, sender, outcome, line: audited.append(" ".join(line[:3])))
    with cluster(nodes=3) as running:
        ottla("config set auto.balance=repair")
        ottla("topic create t -p 3 -r 1")
        assert "ottla partition move t --unpin" in ottla("partition move t --to 1 --watch")
        assert "PINNED" in ottla("partition ls t")
        assert "It is pinned" in ottla("partition show t -p 1")
        assert "Nothing to move" in ottla("rebalance -y")
        assert "2 replicas to copy" in ottla("rebalance --include-pinned --dry-run")
        assert "Would unpin 3 partitions" in ottla("partition move t --unpin --dry-run")
        assert "Unpinned 2 partitions" in ottla("partition move t -p 1 -p 2 --unpin")
        ottla("rebalance -y --watch")
        assert partitions("replicas") == [[1], [2], [3]]
        assert "needs 4 machines" in ottla("partition move t --replicas 4", code=1)
        ottla("partition move t --replicas 3 --watch")
        assert "more than 2" in ottla("partition move t --replicas 2", code=1)
        assert [sorted(isr) for isr in partitions("isr")] == [[1, 2, 3]] * 3
        assert partitions("pinned") == [True, False, False]
        assert [row["pinned"] for row in json.loads(get("/v1/topics/t"))["partitions"]] == [True, False, False]

        running.kill(3)
        running._node(3).until_ended()
        shutil.rmtree(running._directory / "n3")
        running.start(3)
        wait_until(lambda: [sorted(replicas) for replicas in partitions("replicas")] == [[1, 2, 4]] * 3, interval_s=0.1)
        # The quorum replaces its voter independently of these moves.
        wait_until(lambda: json.loads(get("/v1/cluster"))["problems"], accept=lambda found: not found, interval_s=0.1)
        assert "replaced by n4" in ottla("node ls")
        assert "decommission" not in ottla("status") + ottla("doctor")
        state, metrics = json.loads(get("/v1/cluster")), get("/metrics")
        assert (state["problems"], state["balance"]["mode"]) == ([], "repair")
        assert [each["replaced_by"] for each in state["nodes"]] == [None, None, 4, None]
        assert 'ottla_balance_mode{mode="repair"} 1' in metrics
        assert 'ottla_node_silent{id="4"} 0' in metrics
        assert 'ottla_node_silent{id="3"}' not in metrics
    assert "alter topic:t partition=0 replicas=1 pinned=true" in audited
    assert "alter topic:t partition=1 pinned=false" in audited
    assert "alter topic:t partition=2 before=3,1,2 replicas=4,1,2 reason=replace" in audited


@pytest.mark.parametrize("limit", [2, 100])
async def test_status_says_if_more_moves_will_be_planned(limit: int) -> None:
    async def run_blocking(work: Any) -> Any:
        return work()

    async def no_sizes(image: Any) -> list[Any]:
        return []

    known, manager = Cluster(3), BalanceManager(None, run_blocking, (), None)
    known.create("t", 30)
    known.start(4)
    assert 2 < len(known.plan().moves) < 100
    manager._image, manager._disks, manager._request_sizes = known.image, known.facts().disks, no_sizes
    await manager._make_plan(known.facts(), known.policy, limit)
    manager._set_status(known.policy, "")
    document = status_of(reporting(describe_balance(known.image, {}, manager.status, {})), ())
    assert next(status._balance_lines(document["balance"])).endswith("more will be planned") == (limit == 2)


def test_the_wait_of_a_new_controller_is_not_shown_until_the_voters_have_changed_for_long() -> None:
    known, manager = Cluster(3), BalanceManager(None, None, (), None)
    voters = SimpleNamespace(is_stable=False)
    controller = SimpleNamespace(
        _voter_manager=voters, _stable_s=0.0, _active_since=100.0, _settings=SimpleNamespace(session_s=3.0)
    )

    def paused(now: float) -> tuple[str, str]:
        manager.poll(known.image, known.machine.replicas, Controller._pause_reason(controller, known.image, now), now)
        return manager.status.paused, describe_balance(known.image, {}, manager.status, {}).paused

    assert paused(100) == paused(110) == ("quorum", ""), "the nodes start no move, but nobody is alarmed"
    assert paused(100 + SETTLING_S) == ("quorum", "quorum")
