"""Random histories of the metadata in which a quorum is recovered from a node that lacks the newest entries.

The recovery runs on a disk that may lose its power at any write. Brokers are lists of records here, and they lose none.
"""

import itertools
from collections.abc import Sequence
from pathlib import Path
from random import Random

from msgspec.structs import replace

from ottla.log.model import BrokerId, DirectoryId, LeaderEpoch, Offset, TopicId
from ottla.raft.consensus.recovery import open_log
from ottla.raft.consensus.snapshot import SnapshotStore
from ottla.raft.consensus.voter_set import VoterEndpoint
from ottla.raft.consensus.wal import WriteAheadLog
from ottla.raft.controller.log_elections import LogElections, LogEnd, LogReport
from ottla.raft.membership import unsafe_recovery
from ottla.raft.membership.identity import LockedDirectory, Voter, open_directory
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AlterPartition,
    AssignNodeId,
    Body,
    Command,
    FenceBroker,
    RegisterBroker,
    Requester,
    UnfenceBroker,
    encode_command,
)
from ottla.raft.metadata.events import Event
from ottla.raft.metadata.image import MetadataImage, Partition, empty_image
from ottla.raft.metadata.image_codec import decode_image
from ottla.raft.metadata.legacy import CreatePartitions1, CreateTopic1
from ottla.raft.metadata.results import CommandResult, NodeIdAssigned, ProducerIdBlock, Registered, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.peers.identity import FIRST_GENERATION

from .cluster import Boom, CrashingStorage, PowerCut, SeededRandomSource

DATA = Path("/data")
TOPIC = TopicId("A" * 22)
BROKERS = tuple(map(BrokerId, (1, 2, 3, 4)))
PARTITIONS = 3
BLOCK = 1000
REGULAR = b"\0"


class Brokers:
    """The logs of all brokers, and the numbers that any quorum has given out."""

    def __init__(self) -> None:
        self.logs: dict[tuple[BrokerId, int], tuple[int, ...]] = {}  # by broker and partition
        self.epochs: dict[tuple[BrokerId, int], int] = {}  # the newest leader epoch that has begun in a log
        self.broker_epochs: dict[BrokerId, int] = {}  # as on their disks
        self.committed: dict[int, tuple[int, ...]] = {}
        self.counter = itertools.count()
        self._givers: dict[tuple[object, ...], object] = {}

    def given(self, giver: object, *number: object) -> None:
        if self._givers.setdefault(number, giver) is not giver:
            raise Boom(f"both quorums gave out {' '.join(map(str, number))}")

    def elected(self, leader: BrokerId, number: int, epoch: int) -> None:
        self.epochs[leader, number] = epoch
        committed = self.committed.get(number, ())
        if self.logs.get((leader, number), ())[: len(committed)] != committed:
            raise Boom(f"broker {leader} leads partition {number} without its committed records")


class Quorum:
    """One generation of the quorum, with random commands of brokers and clients."""

    def __init__(self, rng: Random, brokers: Brokers, image: MetadataImage, term: int) -> None:
        self.rng, self.brokers, self.term = rng, brokers, term
        self.entries: list[tuple[bytes, int, int]] = []
        self._partitions = self._partitions_in(image)
        self.machine = MetadataStateMachine(image, self._look)

    @staticmethod
    def _partitions_in(image: MetadataImage) -> Sequence[Partition]:
        return image.topics["t"].partitions if image.topics else ()

    def _look(self, image: MetadataImage, events: Sequence[Event]) -> None:
        before, self._partitions = self._partitions, self._partitions_in(image)
        for number, state in enumerate(self._partitions):
            was = before[number] if number < len(before) else None
            if state != was:
                self.brokers.given(self, "partition epoch", state.partition_epoch, "of partition", number)
            if state.leader is not None and (was is None or was.leader_epoch != state.leader_epoch):
                self.brokers.given(self, "leader epoch", state.leader_epoch, "of partition", number)
                self.brokers.elected(state.leader, number, state.leader_epoch)

    def do(self, body: Body, requester: Requester | None = None) -> CommandResult:
        index, command = self.machine.image.index + 1, encode_command(Command(0, requester, body))
        self.brokers.given(self, "index", index)
        self.brokers.given(self, "term", self.term)
        self.entries.append((REGULAR + command, index, self.term))
        return decode_result(self.machine.apply(index, self.term, command))

    def start(self, broker: BrokerId) -> None:
        """Register a new run of a broker, after a clean stop."""
        run, previous = f"run {next(self.brokers.counter)}", self.brokers.broker_epochs.get(broker)
        who = (broker, run, DirectoryId(f"d{broker}"), "h", 1, None)
        result = self.do(RegisterBroker(*who, unclean=False, previous_broker_epoch=previous))  # type: ignore[arg-type]
        assert isinstance(result, Registered), result
        self.brokers.given(self, "broker epoch", result.broker_epoch)
        self.brokers.broker_epochs[broker] = result.broker_epoch
        self.do(UnfenceBroker(broker, result.broker_epoch))

    def live(self, steps: int) -> None:
        for _ in range(steps):
            broker, dice = self.machine.image.brokers[self.rng.choice(BROKERS)], self.rng.random()
            if dice < 0.15:
                self.do(FenceBroker(broker.broker_id, broker.broker_epoch))
            elif dice < 0.3:
                self.start(broker.broker_id)
            elif dice < 0.35:
                self.term += 1
            elif dice < 0.4:
                assigned = self.do(AssignNodeId(DirectoryId(f"new {next(self.brokers.counter)}"), BrokerId(5)))
                assert isinstance(assigned, NodeIdAssigned), assigned
                self.brokers.given(self, "node id", assigned.node_id)
            elif dice < 0.45:
                block = self.do(AllocateProducerIds(BLOCK))
                assert isinstance(block, ProducerIdBlock), block
                self.brokers.given(self, "the producer ids from", block.start)
            else:
                self._write(self.rng.randrange(len(self._partitions)))

    def _write(self, number: int) -> None:
        """Append a record. Some followers fetch it, and the leader asks to have just those in sync."""
        state, image, brokers = self._partitions[number], self.machine.image, self.brokers
        if state.leader is None:
            return
        log = (*brokers.logs.get((state.leader, number), ()), next(brokers.counter))
        running = [replica for replica in state.replicas if image.brokers[replica].active]
        holders = [replica for replica in running if replica == state.leader or self.rng.random() < 0.7]
        for replica in holders:
            brokers.logs[replica, number], brokers.epochs[replica, number] = log, state.leader_epoch
        if set(holders) != set(state.isr) and self.rng.random() < 0.7:
            members = tuple((replica, image.brokers[replica].broker_epoch) for replica in holders)
            requester = Requester(state.leader, image.brokers[state.leader].broker_epoch, next(brokers.counter))
            self.do(AlterPartition(TOPIC, number, state.leader_epoch, state.partition_epoch, members), requester)
        isr = self._partitions[number].isr
        if len(isr) >= 2 and set(isr) <= set(holders):
            brokers.committed[number] = log

    def grow(self) -> None:
        """Add a partition. The records of one that the lost quorum had under this number need not survive."""
        self.brokers.committed.pop(len(self._partitions), None)
        self.do(CreatePartitions1(TOPIC, len(self._partitions) + 1))

    def elect_by_logs(self) -> None:
        """Let the brokers return one after the other, and report their logs in time."""
        elections, now_s, brokers = LogElections(), 0.0, self.brokers
        for broker in self.rng.sample(BROKERS, len(BROKERS)):
            self.start(broker)
            ends = [
                LogEnd(TOPIC, number, LeaderEpoch(brokers.epochs.get(key, -1)), Offset(len(brokers.logs.get(key, ()))))
                for number, state in enumerate(self._partitions)
                if (key := (broker, number)) and broker in state.replicas
            ]
            elections.note(LogReport(broker, self.machine.image.brokers[broker].broker_epoch, ends, is_last=True))
            now_s += self.rng.uniform(1, 5)
            for _ in self._partitions:
                if (body := elections.next(self.machine.image, now_s)) is not None:
                    self.do(body)
        if any(state.leader is None for state in self._partitions):
            raise Boom("all brokers have reported their logs, but a partition has no leader")


def _opened(disk: CrashingStorage) -> LockedDirectory:
    with open_directory(DATA, disk, SeededRandomSource()) as directory:
        return directory


def _disk_with(seed: int, entries: Sequence[tuple[bytes, int, int]]) -> CrashingStorage:
    """Return the disk of a founder that has these entries."""
    disk = CrashingStorage(seed)
    directory = _opened(disk)
    founders = (Voter(1, "h", 1, directory.identity.directory_id),)
    directory.save(replace(directory.identity, state="formed", node_id=1, cluster_id="c", voters=founders))
    wal = WriteAheadLog.open(DATA / "raft" / "wal", disk)
    wal.setCurrentTerm(entries[-1][2], None)
    for entry in entries:
        wal.add(*entry)
    wal.sync_file()
    wal.close()
    return disk


def _recover(disk: CrashingStorage, rng: Random) -> tuple[MetadataImage, int]:
    """Repeat the recovery until the identity names a new generation. Returns its first image and term."""
    while (generation := _opened(disk).identity.generation) == FIRST_GENERATION:
        disk.cut_power_at(rng.randint(1, 80))
        try:
            recoverable, tag = unsafe_recovery.RecoverableMetadata("c", 2), f"{rng.getrandbits(32):x}"
            unsafe_recovery.begin_generation(_opened(disk), FIRST_GENERATION, VoterEndpoint("h", 1), recoverable, tag)
        except PowerCut:
            pass
        finally:
            disk = disk.crash(rng.randrange(1 << 30))
    home = DATA / generation.directory
    wal, snapshot = open_log(home / "wal", disk, SnapshotStore(home / "snapshots", disk, generation.name_of("c")))
    wal.close()
    if snapshot is None:
        raise Boom("the node follows a new generation, but has no metadata for it")
    return decode_image(snapshot.state), wal.getCurrentTerm() + 1


def live_through_recovery(seed: int) -> None:
    """Run a history. Raises Boom."""
    rng, brokers = Random(seed), Brokers()
    old = Quorum(rng, brokers, empty_image("c", 2), term=1)
    for broker in BROKERS:
        old.start(broker)
    old.do(CreateTopic1("t", TOPIC, PARTITIONS, 3))
    old.live(rng.randrange(60))
    disk = _disk_with(seed, old.entries)
    old.live(rng.randrange(60))
    if rng.random() < 0.3:
        old.grow()
    new = Quorum(rng, brokers, *_recover(disk, rng))
    new.elect_by_logs()
    if rng.random() < 0.3:
        new.grow()
    new.live(60)
