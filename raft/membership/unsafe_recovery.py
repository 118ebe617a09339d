"""Begins a new quorum from one node's copy of the metadata, after a majority of the voters was lost permanently.

The node becomes the only voter of the next generation (generations.py). The new log and snapshots get their own
directory. The last step switches ``identity.json`` to that generation in one write, so a recovery is atomic. All
entries of the old log are applied, because no majority is left to tell which of them were committed.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from typing import Annotated, NamedTuple, Protocol

import aiohttp
import msgspec
from aiohttp import web

from ottla.common.randomness import RandomSource

from ..consensus.pysyncobj_core import regular_command
from ..consensus.recovery import open_log, takes_part
from ..consensus.snapshot import SnapshotDamaged, SnapshotStore, encode_snapshot, snapshot_meta
from ..consensus.snapshot_manager import Captured
from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..consensus.wal import EntryId
from ..metadata.image import empty_image
from ..metadata.image_codec import decode_image, encode_image
from ..metadata.recovered_image import recovered_image
from ..metadata.state_machine import MetadataStateMachine
from ..peers.identity import FIRST_GENERATION, Generation
from ..peers.session import PROOF_HEADER, BodyTooLarge, prove, proves, read_body
from .generations import RecoveredQuorum, follow
from .identity import LockedDirectory
from .observer_snapshots import read_copy

INDEX_LEAP = 1_000_000
"""How many indexes the new log skips. The lost voters may have used some of them, also as broker epochs."""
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
        """Return the state with which the new quorum begins after ``index``, with its epochs and ids raised."""
        ...


class RecoverableMetadata:
    """The RecoverableState of a real cluster: its metadata state machine."""

    def __init__(self, cluster_id: str, founded_level: int, *, is_secured: bool = False) -> None:
        self._machine = MetadataStateMachine(empty_image(cluster_id, founded_level, is_secured=is_secured))

    def restore(self, state: bytes) -> None:
        self._machine.restore(decode_image(state))

    def apply(self, index: int, term: int, command: bytes) -> object:
        return self._machine.apply(index, term, command)

    def renumbered(self, index: int) -> Captured:
        image = recovered_image(self._machine.image, index)
        return Captured(image.feature_level, lambda: encode_image(image))


class _End(NamedTuple):
    entry: EntryId
    term: int  # of the node, which may be later


class GenerationSuperseded(Exception):
    """The data directory has meanwhile switched to another generation of the quorum."""


def begin_generation(
    directory: LockedDirectory, old: Generation, endpoint: VoterEndpoint, recoverable: RecoverableState, tag: str
) -> RecoveredQuorum:
    """Make the node of this directory, at ``endpoint``, the only voter of the generation after ``old``.

    Nothing else may use the directory's log meanwhile. ``tag`` is the random part of the new generation's id. Blocks.
    Raises GenerationSuperseded, WalDamaged, SnapshotDamaged and OSError; then nothing has changed.
    """
    storage, identity = directory.storage, directory.identity
    if identity.generation != old:
        raise GenerationSuperseded(f"this node follows generation {identity.generation} of the quorum now")
    assert identity.cluster_id is not None
    assert identity.node_id is not None
    _remove_unfinished(directory)
    end = _inherit(directory, identity.generation.name_of(identity.cluster_id), recoverable)
    entry_id = EntryId(end.entry.index + INDEX_LEAP, end.term + TERM_LEAP)
    generation = Generation(identity.generation.number + 1, tag)
    voters = VoterRecord(entry_id.index, VoterSet({identity.node_id: endpoint}))
    home, name = directory.path / generation.directory, generation.name_of(identity.cluster_id)
    captured = recoverable.renumbered(entry_id.index)
    state = captured.encode()
    meta = snapshot_meta(entry_id, name, captured.feature_level, voters)
    storage.mkdir(home, private=True)  # the metadata has the keys by which passwords are checked
    store = SnapshotStore(home / "snapshots", storage, name)
    store.save(encode_snapshot(meta, *([state] if isinstance(state, bytes) else state)))
    with closing(open_log(home / "wal", storage, store).wal) as wal:
        wal.setCurrentTerm(entry_id.term, None)
        wal.sync_file()
    recovered = RecoveredQuorum(generation, voters)
    follow(directory, recovered)
    return recovered


def _remove_unfinished(directory: LockedDirectory) -> None:
    """Remove what an interrupted recovery has left. Older generations stay, in case an operator needs them."""
    number = directory.identity.generation.number + 1
    for name in directory.storage.listdir(directory.path):
        if name.startswith(f"raft-{number}-"):
            directory.storage.remove_tree(directory.path / name)


def _inherit(directory: LockedDirectory, name: str, recoverable: RecoverableState) -> _End:
    """Apply this node's snapshot and log to ``recoverable``. Returns the last entry's id and the node's term."""
    storage, identity = directory.storage, directory.identity
    home = directory.path / identity.generation.directory
    founder = identity.is_voter and identity.generation == FIRST_GENERATION
    copy = None if takes_part(home, storage, is_founder=founder) else read_copy(home, storage, name)
    if copy is not None:
        recoverable.restore(copy.state)
        return _End(EntryId(copy.id.index, copy.id.term), copy.id.term)
    if not storage.exists(home / "wal"):
        raise SnapshotDamaged(f"{home} has neither a log nor a snapshot of the metadata")
    opened = open_log(home / "wal", storage, SnapshotStore(home / "snapshots", storage, name))
    with closing(opened.wal):
        begins = 0
        if opened.snapshot is not None:
            recoverable.restore(opened.snapshot.state)
            begins = opened.snapshot.id.index
        for command, index, term in opened.wal[0:]:
            regular = regular_command(command) if index > begins else None
            if regular is not None:
                recoverable.apply(index, term, regular)
        return _End(opened.wal.last, max(opened.wal.last.term, opened.wal.getCurrentTerm()))


# --- recovery protocol ------------------------------------------------------------------------------------------------
# The operator's tool queries the surviving nodes when a majority of the voters is lost: ``POST /internal/recovery``.
#
#     request   {"nonce": ..., "begin": null or {"challenge": ..., "cluster_id": ...}}
#               X-Ottla-Proof: HMAC-SHA256(secret, "recovery-request" | body), as hex
#     response  200 and a Survivor as JSON, or 403, 409 (refused), 503 (not now) and the reason
#               X-Ottla-Proof: HMAC-SHA256(secret, "recovery-answer" | nonce | status | body)
#
# A request with ``begin`` makes the receiver the only voter of a new quorum. It repeats the challenge of an earlier
# response. A challenge is good for one attempt, so a recorded request has no effect.

RECOVERY_PATH = "/internal/recovery"
QUERY_TIMEOUT_S = 3.0
BEGIN_TIMEOUT_S = 60.0
BODY_BYTES_MAX = 256 << 10

_Text = Annotated[str, msgspec.Meta(max_length=300)]


class Survivor(msgspec.Struct, frozen=True, kw_only=True):
    """A surviving node's description of its copy of the metadata.

    ``index`` and ``term`` are those of its last entry, which may be uncommitted on a voter, but not on an observer.
    """

    node_id: int
    cluster_id: str
    generation: Generation
    is_voter: bool
    index: int
    term: int
    leader_id: int | None  # the quorum's leader, as far as the node knows
    voters: dict[int, str]  # addresses by node id
    members: tuple[str, ...]  # addresses of all nodes that it knows
    challenge: str


class BeginRecovery(msgspec.Struct, frozen=True):
    """A request to begin a new quorum. The operator has typed ``cluster_id`` as a confirmation."""

    challenge: _Text
    cluster_id: _Text


class _Ask(msgspec.Struct, frozen=True):
    nonce: _Text
    begin: BeginRecovery | None = None


class SurvivorUnreachable(Exception):
    """A node gave no usable response. The message has the reason."""


class RecoveryRefused(Exception):
    """A new quorum must not begin now. The message has the reason."""


def recovery_error(own: Survivor, others: Sequence[Survivor]) -> str | None:
    """Return why an unsafe recovery is refused, such as a quorum that still works, or None if it may begin."""
    # A founder that has lost its disk may have begun a second cluster, whose leader is of no use.
    survivors = (own, *(each for each in others if each.cluster_id == own.cluster_id))
    for each in survivors:
        if each.generation.number > own.generation.number:
            return f"n{each.node_id} follows a newer quorum. This node will follow it, too"
        if each.generation == own.generation and each.leader_id is not None:
            return f"the quorum has a leader: n{each.node_id} follows n{each.leader_id}"
    voting = {each.node_id for each in survivors if each.is_voter and each.generation == own.generation}
    for each in survivors:  # a node that was away may not know the newest voters
        responsive = sorted(voting & each.voters.keys())
        if 2 * len(responsive) > len(each.voters):
            names = ", ".join(f"n{number}" for number in responsive)
            return f"a majority of the voters answers: {names}. They elect a leader by themselves"
    return None


class RecoveryHandler:
    """The handler of recovery queries about this node's metadata.

    ``look`` returns this node's Survivor with the given challenge. ``begin`` begins a new quorum and returns the new
    Survivor, or raises RecoveryRefused. Both are None until the node is in a cluster.
    """

    look: Callable[[str], Awaitable[Survivor]] | None = None
    begin: Callable[[BeginRecovery], Awaitable[Survivor]] | None = None

    def __init__(self, secret: bytes | None, rng: RandomSource) -> None:
        self._secret = secret
        self._rng = rng
        self._challenge = ""  # created at the first query

    async def handle(self, request: web.Request) -> web.Response:
        """Serve an HTTP request to describe this node's copy of the metadata, or to begin a new quorum from it."""
        try:
            body = await read_body(request.content, BODY_BYTES_MAX)
        except BodyTooLarge:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=413)
        if not proves(request.headers.get(PROOF_HEADER, ""), self._secret, "recovery-request", body):
            return web.json_response({"code": "OTTLA-WRONG-SECRET"}, status=403)
        try:
            query = msgspec.json.decode(body, type=_Ask)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            return web.json_response({"code": "OTTLA-BAD-REQUEST"}, status=400)
        if self.look is None or self.begin is None:
            return self._proved(503, query, b"it is not in a cluster yet")
        self._challenge = self._challenge or self._rng.token_bytes(16).hex()
        try:
            found = await (self.look(self._challenge) if query.begin is None else self._begin(self.begin, query.begin))
        except RecoveryRefused as refused:
            return self._proved(409, query, str(refused).encode())
        return self._proved(200, query, msgspec.json.encode(found))

    async def _begin(self, begin: Callable[[BeginRecovery], Awaitable[Survivor]], wanted: BeginRecovery) -> Survivor:
        expected, self._challenge = self._challenge, ""
        if wanted.challenge != expected:
            raise RecoveryRefused(
                "another recovery was attempted since your query. Check the nodes again, and repeat it if needed"
            )
        return await begin(wanted)

    def _proved(self, status: int, query: _Ask, body: bytes) -> web.Response:
        headers = {PROOF_HEADER: prove(self._secret, "recovery-answer", query.nonce, status, body)}
        return web.Response(status=status, body=body, headers=headers, content_type="application/json")


async def query_survivor(
    session: aiohttp.ClientSession,
    url: str,
    secret: bytes | None,
    rng: RandomSource,
    begin: BeginRecovery | None = None,
) -> Survivor:
    """Ask the node at ``url`` to describe its copy of the metadata. With ``begin``, it first begins a new quorum.

    Raises SurvivorUnreachable, RecoveryRefused.
    """
    nonce = rng.token_bytes(16).hex()
    body = msgspec.json.encode(_Ask(nonce, begin))
    headers = {PROOF_HEADER: prove(secret, "recovery-request", body)}
    timeout = aiohttp.ClientTimeout(total=QUERY_TIMEOUT_S if begin is None else BEGIN_TIMEOUT_S)
    try:
        async with session.post(url + RECOVERY_PATH, data=body, headers=headers, timeout=timeout) as response:
            data = await read_body(response.content, BODY_BYTES_MAX)
            status, shown = response.status, response.headers.get(PROOF_HEADER, "")
    except (BodyTooLarge, aiohttp.ClientError, OSError, TimeoutError) as error:
        raise SurvivorUnreachable("no answer") from error
    if status == 403 or (
        status in (200, 409, 503) and not proves(shown, secret, "recovery-answer", nonce, status, data)
    ):
        raise SurvivorUnreachable("it has another cluster secret, or none")
    if status == 409:
        raise RecoveryRefused(data.decode("utf-8", "replace")[:1000])
    if status != 200:
        raise SurvivorUnreachable(data.decode("utf-8", "replace")[:300] if status == 503 else f"HTTP status {status}")
    try:
        return msgspec.json.decode(data, type=Survivor)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise SurvivorUnreachable("it did not answer like an Ottla node") from error
