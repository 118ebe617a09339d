"""Identity of a data directory: ``identity.json``, written at its first use and checked at every start.

A voter that forgot its log could vote twice in one term. So a directory that has lost its identity, or has another one
than the cluster knows, is refused and never formatted again (defect D11, docs/internals/raft.md).
"""

import asyncio
import base64
import contextlib
import hashlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import structlog
from msgspec.structs import replace

from ottla.common.randomness import RandomSource, new_id
from ottla.log.batch.checksum import crc32c
from ottla.log.environment.storage import DirectoryLocked, Storage
from ottla.log.partition.checkpoint import write_atomically
from ottla.log.partition.data_directory import NO_SPACE

from ..consensus.barrier import RunSync
from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..peers.feature_levels import KNOWN
from ..peers.identity import FIRST_GENERATION, Generation

log = structlog.get_logger(__name__)

DIRECTORY_LOCKED = "OTTLA-DIRECTORY-LOCKED"
IDENTITY_LOST = "OTTLA-IDENTITY-LOST"
IDENTITY_DAMAGED = "OTTLA-IDENTITY-DAMAGED"
FORMAT_UNKNOWN = "OTTLA-FORMAT-UNKNOWN"

_IDENTITY_FILE = "identity.json"
_LOCK = "lock"
_REMEDY = "Restore the file from a backup, or move the directory away and let the node start empty."


class IdentityRefused(Exception):
    """This data directory cannot be used. ``code`` is one of this module's constants; the message has the remedy."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message


class Voter(msgspec.Struct, frozen=True, array_like=True):
    """A founder: one of the voters with which the cluster was formed. ``position``, from 1, is its node id."""

    position: Annotated[int, msgspec.Meta(ge=1, le=7)]
    host: str
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)]
    directory_id: str

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"


class DirectoryIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The content of identity.json. Only the directory id is known until the cluster is formed."""

    format_version: int = 1  # the feature level for which the directory is guarded (see DowngradeGuard)
    directory_id: str
    state: Literal["forming", "formed"] = "forming"
    node_id: int | None = None
    cluster_id: str | None = None
    voters: tuple[Voter, ...] = ()
    joined_by: tuple[str, ...] = ()  # the --join list of an observer; it may name observers only
    founded_level: int = 1  # the feature level at which the cluster began
    generation: Generation = FIRST_GENERATION  # of the quorum that this node follows
    founded_secured: bool = False  # the cluster began in mode on

    @property
    def is_voter(self) -> bool:
        """Whether this node is one of the cluster's founders. It need not be a voter any more."""
        return any(voter.directory_id == self.directory_id for voter in self.voters)


class LockedDirectory:
    """A data directory that this process has locked."""

    def __init__(self, path: Path, storage: Storage, identity: DirectoryIdentity) -> None:
        self.path = path
        self.storage = storage
        self.identity = identity

    def save(self, identity: DirectoryIdentity) -> None:
        """Replace the directory's identity, durably and atomically. Blocks. Raises OSError."""
        _write(self.path, self.storage, identity)
        self.identity = identity


@contextlib.contextmanager
def open_directory(path: Path, storage: Storage, rng: RandomSource) -> Iterator[LockedDirectory]:
    """Lock the directory while the context lasts, and format it if it is new. Blocks. Raises IdentityRefused."""
    storage.mkdir(path)
    storage.sync_directory(path.parent)
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(storage.lock(path / _LOCK))
        except DirectoryLocked:
            message = f"another process uses {path}. Stop that process, or give this node another directory."
            raise IdentityRefused(DIRECTORY_LOCKED, message) from None
        yield LockedDirectory(path, storage, _read_or_format(path, storage, rng))


def _read_or_format(path: Path, storage: Storage, rng: RandomSource) -> DirectoryIdentity:
    has_log = storage.exists(path / "wal") or storage.exists(path / "raft")
    if storage.exists(path / _IDENTITY_FILE):
        identity = _parse(path, storage.read_bytes(path / _IDENTITY_FILE))
        if has_log and identity.state != "formed":
            raise IdentityRefused(IDENTITY_DAMAGED, f"{path / _IDENTITY_FILE} is older than the log. {_REMEDY}")
        return identity
    if has_log:
        raise IdentityRefused(
            IDENTITY_LOST,
            f"{path} has a log but no {_IDENTITY_FILE}. {_REMEDY}",
        )
    identity = DirectoryIdentity(directory_id=new_id(rng))
    _write(path, storage, identity)
    return identity


def _parse(path: Path, data: bytes) -> DirectoryIdentity:
    try:
        identity = msgspec.json.decode(data, type=DirectoryIdentity)
        fields = msgspec.json.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise IdentityRefused(
            IDENTITY_DAMAGED, f"{path / _IDENTITY_FILE} cannot be read ({error}). {_REMEDY}"
        ) from error
    if "crc" in fields and fields.pop("crc") != _crc(fields):
        raise IdentityRefused(IDENTITY_DAMAGED, f"{path / _IDENTITY_FILE} has a wrong CRC. {_REMEDY}")
    if not 1 <= identity.format_version <= KNOWN.newest:
        raise IdentityRefused(
            FORMAT_UNKNOWN,
            f"{path} has format {identity.format_version}, but this version of Ottla supports formats up to "
            f"{KNOWN.newest}. Start the version that wrote it.",
        )
    complete = identity.node_id is not None and identity.cluster_id is not None and identity.voters
    if identity.state == "formed" and not complete:
        raise IdentityRefused(
            IDENTITY_DAMAGED, f"{path / _IDENTITY_FILE} has no node id, cluster id or voters. {_REMEDY}"
        )
    return identity


def _crc(fields: object) -> int:
    return crc32c(msgspec.json.encode(fields, order="sorted"))


def _write(path: Path, storage: Storage, identity: DirectoryIdentity) -> None:
    fields = msgspec.to_builtins(identity)
    fields["crc"] = _crc(fields)
    write_atomically(storage, path / _IDENTITY_FILE, msgspec.json.format(msgspec.json.encode(fields)))


def forget_cluster(directory: LockedDirectory) -> None:
    """Delete the quorum's files, so that the directory can join another cluster. Blocks. Raises OSError."""
    storage, home = directory.storage, directory.path / directory.identity.generation.directory
    if storage.exists(home):
        storage.remove_tree(home)
    storage.remove(directory.path / _VOTERS_FILE)
    storage.sync_directory(directory.path)
    directory.save(DirectoryIdentity(directory_id=directory.identity.directory_id))


def founders_of(voters: Sequence[Voter]) -> VoterSet:
    """Return the founders, the voters with which the cluster was formed, as a VoterSet."""
    return VoterSet({voter.position: VoterEndpoint(voter.host, voter.port, voter.directory_id) for voter in voters})


def cluster_id_of(voters: Sequence[Voter], founded_level: int = 1) -> str:
    """Return the cluster id: 22 characters of URL-safe base64, like topic and directory ids.

    It is a hash of the founders and of the feature level at which the cluster began. All nodes must agree about both.
    """
    data = b"ottla cluster %d\0" % founded_level + msgspec.json.encode(sorted(voters, key=lambda voter: voter.position))
    while True:
        data = hashlib.sha256(data).digest()
        identity = base64.urlsafe_b64encode(data[:16]).rstrip(b"=").decode()
        if not identity.startswith("-"):  # a shell would read it as a flag
            return identity


# --- known voters -----------------------------------------------------------------------------------------------------
# The newest voters that a node knows, in the file ``voters.json``.
#
# It is in the data directory or, after a recovery of the quorum, in the directory of that generation.
#
# The founders are in its identity permanently, but all of them may have been replaced since. The file shows where to
# find the quorum after a restart, and whether this node is likely to be a voter. Only the quorum's log decides that.

_VOTERS_FILE = "voters.json"


class _Stored(msgspec.Struct, frozen=True):
    index: int  # of the record in the quorum's log
    voters: tuple[tuple[int, str, int, str | None], ...]  # node id, host, port, directory id


def _home(directory: Path, generation: Generation) -> Path:
    return directory / generation.directory if generation.number else directory


def read_known_voters(
    directory: Path, storage: Storage, generation: Generation = FIRST_GENERATION
) -> VoterRecord | None:
    """Return the voters that an earlier run has saved, or None if the file is missing or invalid. Blocks."""
    path = _home(directory, generation) / _VOTERS_FILE
    if not storage.exists(path):
        return None
    try:
        stored = msgspec.json.decode(storage.read_bytes(path), type=_Stored)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        log.warning(f"{path} cannot be read, so this node asks the founders: {error}")
        return None
    voters = {number: VoterEndpoint(host, port, directory_id) for number, host, port, directory_id in stored.voters}
    return VoterRecord(stored.index, VoterSet(voters))


def save_known_voters(
    directory: Path, storage: Storage, known: VoterRecord, generation: Generation = FIRST_GENERATION
) -> None:
    """Write the newest known voters to ``voters.json``, durably and atomically. Blocks. Raises OSError."""
    home = _home(directory, generation)
    if not storage.exists(home):
        storage.mkdir(home, private=True)
        storage.sync_directory(directory)
    voters = tuple((number, each.host, each.port, each.directory_id) for number, each in known.voters.items())
    data = msgspec.json.format(msgspec.json.encode(_Stored(known.index, voters)))
    write_atomically(storage, home / _VOTERS_FILE, data)


# --- downgrade guard --------------------------------------------------------------------------------------------------
# When the cluster's feature level rises, each member guards its data directory: no older release starts there any more.
#
# Without it, voters that are put back to an older release could elect a leader that knows nothing of the new level.

RETRY_S = 5.0
"""Seconds between attempts while the disk is full."""


class DowngradeGuard:
    """Stores the feature level in a data directory, so that older releases refuse to start on it. ``run`` is its task.

    If a node stops before the level is on disk, it replays the level's command at its next start, and stores it then.
    """

    def __init__(
        self,
        directory: LockedDirectory,
        run_blocking: RunSync,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._directory = directory
        self._run_blocking = run_blocking
        self._sleep = sleep
        self._wanted = self.level
        self._risen = asyncio.Event()

    @property
    def level(self) -> int:
        """The feature level stored in the data directory. A release that does not support it refuses to start."""
        return self._directory.identity.format_version

    def follow(self, level: int) -> None:
        """Note the cluster's feature level after each applied command. ``run`` then writes a higher level to disk."""
        if level > self._wanted:
            self._wanted = level
            self._risen.set()

    async def run(self) -> None:
        """Write the feature level to the directory whenever it rises, until cancelled. Raises OSError."""
        while True:
            await self._risen.wait()
            self._risen.clear()
            try:
                await self._run_blocking(partial(self._write, self._wanted))
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                log.warning("the disk has no room to seal the data directory for a new level; free some space")
                self._risen.set()
                await self._sleep(RETRY_S)
            else:
                log.info(f"the data directory is sealed for level {self.level}: older releases do not start on it")

    def _write(self, level: int) -> None:
        # Read the identity only now: another write may have changed it while this one waited for the executor.
        self._directory.save(replace(self._directory.identity, format_version=level))
