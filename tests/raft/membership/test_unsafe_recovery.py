"""A new quorum from one node's disk has all its data, and begins completely or not at all."""

from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla.raft.consensus.recovery import open_log, record_role, takes_part
from ottla.raft.consensus.snapshot import SnapshotDamaged, SnapshotStore, encode_snapshot, snapshot_meta
from ottla.raft.consensus.snapshot_manager import Captured
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.consensus.wal import EntryId, WriteAheadLog
from ottla.raft.consensus.wal_format import WalDamaged
from ottla.raft.membership import unsafe_recovery
from ottla.raft.membership.identity import LockedDirectory, open_directory, read_known_voters
from ottla.raft.membership.observer_snapshots import FILE
from ottla.raft.membership.unsafe_recovery import INDEX_LEAP, TERM_LEAP, GenerationSuperseded
from ottla.raft.peers.identity import FIRST_GENERATION, Generation
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource
from tests.simulation.planted.recovery import RECOVERY

from .peers import VOTERS

PATH = Path("/data")
HERE = VoterEndpoint("b", 1, "db")
REGULAR, NO_OP = b"\0", b"\1"


class Applied:
    """The state of a node, which is the text of all commands."""

    def __init__(self) -> None:
        self.state = b""

    def restore(self, state: bytes) -> None:
        self.state = state

    def apply(self, index: int, term: int, command: bytes) -> None:
        self.state += b"%d:%s " % (index, command)

    def renumbered(self, index: int) -> Captured:
        return Captured(2, lambda: iter((b"from %d " % index, self.state)))


def voter(directory: LockedDirectory) -> bytes:
    """Write a log with a snapshot, and return the state at its end."""
    storage, raft = directory.storage, PATH / "raft"
    store = SnapshotStore(raft / "snapshots", storage, "c")
    wal = WriteAheadLog.open(raft / "wal", storage)
    wal.setCurrentTerm(5, 2)
    for index in range(1, 8):
        wal.add(NO_OP if index == 1 else REGULAR + b"x%d" % index, index, 0 if index == 1 else 4)
    wal.sync_file()
    founders = VoterRecord(0, VoterSet({}))
    store.save(encode_snapshot(snapshot_meta(EntryId(4, 4), "c", 2, founders), b"up to 4 "))
    wal.close()
    return b"up to 4 5:x5 6:x6 7:x7 "


def observer(directory: LockedDirectory) -> bytes:
    """Write a copy of the metadata beside a log from the time when the node was a voter. Returns the copy's state."""
    voter(directory)
    record_role(PATH / "raft", directory.storage, takes_part=False)
    meta = snapshot_meta(EntryId(7, 5), "c", 2, VoterRecord(3, VoterSet({1: VoterEndpoint("a", 1)})))
    file = directory.storage.open(PATH / "raft" / FILE, create=True)
    file.append(encode_snapshot(meta, b"copied "))
    file.sync()
    directory.storage.sync_directory(PATH / "raft")
    return b"copied "


def opened(storage: CrashingStorage) -> LockedDirectory:
    with open_directory(PATH, storage, SeededRandomSource(1)) as directory:
        return directory


def node(storage: CrashingStorage, fill: Callable[[LockedDirectory], bytes]) -> bytes:
    directory = opened(storage)
    directory.save(
        replace(directory.identity, directory_id="db", state="formed", node_id=2, cluster_id="c", voters=VOTERS)
    )
    return fill(directory)


def check_new_quorum(storage: CrashingStorage, state: bytes, generation: Generation) -> None:
    """Open the new log as the node does at its start, and compare its state."""
    home = PATH / generation.directory
    store = SnapshotStore(home / "snapshots", storage, generation.name_of("c"))
    found = open_log(home / "wal", storage, store)
    assert takes_part(home, storage, is_founder=False)
    assert found.snapshot is not None
    place = EntryId(7 + INDEX_LEAP, 5 + TERM_LEAP)
    assert found.snapshot.state == b"from %d " % place.index + state
    assert found.snapshot.meta.voter_record == VoterRecord(place.index, VoterSet({2: HERE}))
    assert (found.wal.last, found.wal.getCurrentTerm(), found.wal.getVotedForNodeId()) == (place, place.term, None)
    assert read_known_voters(PATH, storage, generation) == found.snapshot.meta.voter_record
    found.wal.close()


@pytest.mark.parametrize("fill", [voter, observer])
def test_a_recovery_is_done_or_not_done_wherever_the_power_is_cut(fill: Callable[[LockedDirectory], bytes]) -> None:
    for change in range(1, 300):
        storage = CrashingStorage(change)
        state = node(storage, fill)
        storage.cut_power_at(change)
        try:
            unsafe_recovery.begin_generation(opened(storage), FIRST_GENERATION, HERE, Applied(), "aa")
            interrupted = False
        except PowerCut:
            interrupted = True
        storage = storage.crash()
        generation = opened(storage).identity.generation
        if generation == FIRST_GENERATION:
            assert interrupted
            assert read_known_voters(PATH, storage, generation) is None
            unsafe_recovery.begin_generation(
                opened(storage), FIRST_GENERATION, HERE, Applied(), "bb"
            )  # the old log is as it was
            generation = opened(storage).identity.generation
            assert generation == Generation(1, "bb")
            assert [name for name in storage.listdir(PATH) if name.startswith("raft")] == ["raft", "raft-1-bb"]
        check_new_quorum(storage, state, generation)
        if not interrupted:
            assert change > 20
            return
    raise AssertionError("the power was always cut")


def test_a_second_recovery_continues_from_the_first() -> None:
    storage = CrashingStorage()
    node(storage, voter)
    unsafe_recovery.begin_generation(opened(storage), FIRST_GENERATION, HERE, Applied(), "aa")
    with pytest.raises(GenerationSuperseded):
        unsafe_recovery.begin_generation(opened(storage), FIRST_GENERATION, HERE, Applied(), "bb")
    second = unsafe_recovery.begin_generation(opened(storage), Generation(1, "aa"), HERE, Applied(), "bb")
    assert second.generation == Generation(2, "bb")
    assert second.voters.index == 7 + 2 * INDEX_LEAP


def test_a_node_without_metadata_begins_nothing() -> None:
    storage = CrashingStorage()
    node(storage, lambda directory: b"")
    with pytest.raises(SnapshotDamaged, match="neither a log nor a snapshot"):
        unsafe_recovery.begin_generation(opened(storage), FIRST_GENERATION, HERE, Applied(), "aa")
    assert opened(storage).identity.generation == FIRST_GENERATION


def test_a_log_that_is_named_before_it_exists_is_noticed() -> None:
    with RECOVERY["named_before_written"].plant(), pytest.raises((AssertionError, WalDamaged)):
        test_a_recovery_is_done_or_not_done_wherever_the_power_is_cut(voter)
