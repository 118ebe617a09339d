"""Begins a new quorum from one node's copy of the metadata, after a majority of the voters was lost for good.

The node becomes the only voter of the next generation (generations.py). Its log and snapshots get a directory of their
own, and the identity of the data directory names it last, in one write: a recovery that is interrupted is done or not
done. All entries of the old log count, committed or not, since nobody is left who could tell.
"""

from typing import NamedTuple, Protocol

from ..consensus.pysyncobj_core import regular_command
from ..consensus.recovery import open_log, takes_part
from ..consensus.snapshot import SnapshotDamaged, SnapshotStore, encode_snapshot, snapshot_meta
from ..consensus.snapshot_keeper import Captured
from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..consensus.wal import EntryId
from ..metadata.image import empty_image
from ..metadata.image_codec import decode_image, encode_image
from ..metadata.recovered_image import recovered_image
from ..metadata.state_machine import MetadataStateMachine
from ..peers.generation import FIRST_GENERATION, Generation
from .copies import read_copy
from .generations import RecoveredQuorum, follow
from .identity import LockedDirectory

INDEX_LEAP = 1_000_000
"""The lost voters may have committed entries that this node lacks. Indexes are also broker epochs."""
TERM_LEAP = 1_000


class RecoverableState(Protocol):
    """The state machine, as a recovery uses it."""

    def restore(self, state: bytes) -> None:
        """Replace the state by that of a snapshot. Raises ValueError."""
        ...

    def apply(self, index: int, term: int, command: bytes) -> object:
        """Apply a command of the old log."""
        ...

    def renumbered(self, index: int) -> Captured:
        """Return the state with which the new quorum begins after ``index``."""
        ...


class RecoverableMetadata:
    """The cluster's metadata."""

    def __init__(self, cluster_id: str, founded_level: int) -> None:
        self._machine = MetadataStateMachine(empty_image(cluster_id, founded_level))

    def restore(self, state: bytes) -> None:
        """See RecoverableState.restore."""
        self._machine.restore(decode_image(state))

    def apply(self, index: int, term: int, command: bytes) -> object:
        """See RecoverableState.apply."""
        return self._machine.apply(index, term, command)

    def renumbered(self, index: int) -> Captured:
        """See RecoverableState.renumbered."""
        image = recovered_image(self._machine.image, index)
        return Captured(image.feature_level, lambda: encode_image(image))


class _End(NamedTuple):
    entry: EntryId
    term: int  # of the node, which may be later


class GenerationSuperseded(Exception):
    """The directory follows another generation already."""


def begin_generation(
    directory: LockedDirectory, old: Generation, endpoint: VoterEndpoint, heir: RecoverableState, tag: str
) -> RecoveredQuorum:
    """Make the node of this directory, at ``endpoint``, the only voter of the generation after ``old``.

    Nothing else may use the directory's log meanwhile. ``tag`` is random. Blocks. Raises GenerationSuperseded, WalDamaged,
    SnapshotDamaged and OSError; then nothing has changed.
    """
    storage, identity = directory.storage, directory.identity
    if identity.generation != old:
        raise GenerationSuperseded(f"this node follows generation {identity.generation} of the quorum now")
    assert identity.cluster_id is not None
    assert identity.node_id is not None
    _remove_unfinished(directory)
    end = _inherit(directory, identity.generation.name_of(identity.cluster_id), heir)
    place = EntryId(end.entry.index + INDEX_LEAP, end.term + TERM_LEAP)
    generation = Generation(identity.generation.number + 1, tag)
    voters = VoterRecord(place.index, VoterSet({identity.node_id: endpoint}))
    home, name = directory.path / generation.directory, generation.name_of(identity.cluster_id)
    captured = heir.renumbered(place.index)
    state = captured.encode()
    meta = snapshot_meta(place, name, captured.feature_level, voters)
    storage.mkdir(home, private=True)  # the metadata has the keys by which passwords are checked
    store = SnapshotStore(home / "snapshots", storage, name)
    store.save(encode_snapshot(meta, *([state] if isinstance(state, bytes) else state)))
    wal = open_log(home / "wal", storage, store).wal
    try:
        wal.setCurrentTerm(place.term, None)
        wal.sync_file()
    finally:
        wal.close()
    recovered = RecoveredQuorum(generation, voters)
    follow(directory, recovered)
    return recovered


def _remove_unfinished(directory: LockedDirectory) -> None:
    """Remove what an interrupted recovery has left. Older generations stay, in case that a person needs them."""
    number = directory.identity.generation.number + 1
    for name in directory.storage.listdir(directory.path):
        if name.startswith(f"raft-{number}-"):
            directory.storage.remove_tree(directory.path / name)


def _inherit(directory: LockedDirectory, name: str, heir: RecoverableState) -> _End:
    """Bring the state of the heir to the end of what this node has. Returns that end."""
    storage, identity = directory.storage, directory.identity
    home = directory.path / identity.generation.directory
    founder = identity.is_voter and identity.generation == FIRST_GENERATION
    copy = None if takes_part(home, storage, is_founder=founder) else read_copy(home, storage, name)
    if copy is not None:
        heir.restore(copy.state)
        return _End(EntryId(copy.id.index, copy.id.term), copy.id.term)
    if not storage.exists(home / "wal"):
        raise SnapshotDamaged(f"{home} has neither a log nor a copy of the metadata")
    opened = open_log(home / "wal", storage, SnapshotStore(home / "snapshots", storage, name))
    try:
        begins = 0
        if opened.snapshot is not None:
            heir.restore(opened.snapshot.state)
            begins = opened.snapshot.id.index
        for command, index, term in opened.wal[0:]:
            regular = regular_command(command) if index > begins else None
            if regular is not None:
                heir.apply(index, term, regular)
        return _End(opened.wal.last, max(opened.wal.last.term, opened.wal.getCurrentTerm()))
    finally:
        opened.wal.close()
