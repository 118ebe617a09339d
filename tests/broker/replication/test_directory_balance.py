"""Replicas leave a full log directory for another one of the same broker."""

from pathlib import Path
from random import Random

import pytest

from ottla.broker.disks.directory_balance import DirectoryBalancer, DirectorySpace, next_directory_move
from ottla.broker.security.audit import Audit
from ottla.log.environment.storage import DiskSpace
from ottla.log.model import TopicPartition
from ottla.raft.controller.sessions import BalanceStatus, DirectoryStatus, DiskUsage
from tests.log.directory.moving import SOURCE, TARGET

from ..small_quorum import OTHER
from .two_disks import TwoDisks, broker

__all__ = ["broker"]
BALANCE = BalanceStatus("balance")


def space(used: int, deleting: int = 0, room: int = 1000) -> DirectorySpace:
    return DirectorySpace(DiskUsage(1000, 1000 - used, deleting), room)


@pytest.mark.parametrize(
    ("source", "target", "moved"),
    [
        (space(850), space(0), None),
        (space(880), space(0), "medium"),  # the smallest that is enough
        (space(990), space(0), "large"),
        (space(990), space(750), "medium"),  # the large one would leave no margin
        (space(990), space(795), None),
        (space(990), space(0, room=0), None),
        (space(900, deleting=60), space(0), None),
    ],
)
def test_which_replica_leaves(source: DirectorySpace, target: DirectorySpace, moved: str | None) -> None:
    sizes = {SOURCE: {"empty": 0, "small": 10, "medium": 40, "large": 100}}
    assert next_directory_move({SOURCE: source, TARGET: target}, sizes, 0.85) == (moved and (moved, TARGET))


def test_no_replica_moves_twice(seed: int) -> None:
    for each_seed in range(seed, seed + 200):
        rng, moved = Random(each_seed), []
        sizes = {Path(disk): {(disk, n): rng.randrange(125) for n in range(rng.choice((3, 14)))} for disk in "abc"}
        while found := next_directory_move(
            {path: space(sum(each.values())) for path, each in sizes.items()}, sizes, 0.85
        ):
            replica, target = found
            assert replica not in moved
            moved.append(replica)
            sizes[target][replica] = sizes[Path(replica[0])].pop(replica)


async def check(broker: TwoDisks, status: BalanceStatus, full: Path = SOURCE) -> Audit:
    broker.storage.disk_space = lambda path: DiskSpace(hash(path), 1 << 30, 1 << (20 if path == full else 30))
    audit = Audit(broker.clock.now_ms)
    balancer = DirectoryBalancer(broker.manager, broker.moves, broker.storage, audit)
    balancer.poll(status)
    await broker.idle()
    await balancer.stop()
    return audit


async def test_a_replica_leaves_a_full_directory(broker: TwoDisks) -> None:
    audit = await check(broker, BALANCE)
    assert broker.disks.path_of(broker.replica().name) == TARGET
    assert [line.detail for line in await audit.take(9)] == ["partition=0 node=1 directory=/two reason=disk"]


@pytest.mark.parametrize("status", [BalanceStatus("off"), BalanceStatus("repair"), BalanceStatus("balance", "upgrade")])
async def test_it_stays_in_other_modes_and_during_a_pause(broker: TwoDisks, status: BalanceStatus) -> None:
    await check(broker, status)
    assert broker.disks.path_of(broker.replica().name) == SOURCE


async def test_it_stays_where_an_operator_has_put_it(broker: TwoDisks) -> None:
    await broker.ask(TARGET)
    await broker.idle()
    await check(broker, BALANCE, full=TARGET)
    assert broker.disks.path_of(broker.replica().name) == TARGET


async def test_heartbeats_report_a_move_and_a_directory_that_stays_full(broker: TwoDisks) -> None:
    balancer = DirectoryBalancer(broker.manager, broker.moves, broker.storage, Audit(broker.clock.now_ms))

    async def reports(*full: Path) -> set[DirectoryStatus | None]:
        broker.storage.disk_space = lambda path: DiskSpace(hash(path), 1 << 30, 1 << (20 if path in full else 30))
        seen = set()
        broker.before_call = lambda: seen.add(balancer.report())
        broker.clock.seconds += 60
        balancer.poll(BALANCE)
        await broker.idle()
        return seen

    assert DirectoryStatus(moving=1) in await reports(SOURCE)
    await reports(SOURCE)
    assert balancer.report() is None, "the full directory has no replica"
    await reports(SOURCE, TARGET)
    assert balancer.report() == DirectoryStatus(is_blocked=True)
    await reports()
    assert balancer.report() is None
    await balancer.stop()


async def test_a_new_replica_avoids_a_full_directory(broker: TwoDisks) -> None:
    await check(broker, BALANCE, full=TARGET)  # which has fewer replicas
    broker.disks.get_or_create(TopicPartition("new", 0), OTHER)
    assert broker.disks.path_of(TopicPartition("new", 0)) == SOURCE
