"""A node's startup steps: read the secret, lock and check the data directory, and find how the last run ended."""

import asyncio
import errno
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec
import structlog

from ottla.common.errors import ConfigError, OttlaError
from ottla.common.randomness import RandomSource
from ottla.log.directory.manager import release_ballast
from ottla.log.environment.storage import Storage
from ottla.log.errors import StorageFull
from ottla.log.model import BrokerEpoch
from ottla.log.partition.checkpoint import write_atomically
from ottla.log.partition.data_directory import NO_SPACE
from ottla.log.partition.journal import GENERATION_BYTES_MAX
from ottla.raft.consensus.recovery import DAMAGED, find_damage, set_aside
from ottla.raft.membership.bootstrap import BootstrapHandler, BootstrapResult
from ottla.raft.membership.identity import IdentityRefused, LockedDirectory, open_directory, read_known_voters
from ottla.raft.peers.identity import ClusterSecret

from ..settings import Settings, setting_name

log = structlog.get_logger(__name__)

SECRET_BYTES_MIN = 16
VOTERS_TO_SPARE_ONE = 3
FULL_PAUSE_S = 1.0
READABLE_HINT = "Hide it from other users: chmod o-r {path}"
DISK_ERRORS = (*NO_SPACE, errno.EIO, errno.EROFS, errno.EACCES, errno.EPERM)


class NodeStopped(OttlaError):
    """The node cannot start or continue. The message has the reason."""

    code = "OTTLA-NODE-STOPPED"


class RestartRequired(NodeStopped):
    """Stops the node so that its process restarts it at once, for example to follow a recovered quorum."""

    code = "OTTLA-QUORUM-RECOVERED"


def disk_refused(path: Path, error: OSError) -> NodeStopped:
    """Return the error of a node whose data directory could not be written while it started."""
    hint = "Free some space, and start the node again." if error.errno in NO_SPACE else ""
    return NodeStopped(f"{path}: {error.strerror}.", code="OTTLA-DATA-UNUSABLE", hint=hint)


def read_secret(settings: Settings, storage: Storage) -> ClusterSecret | None:
    """Read the secret with which nodes authenticate each other. Returns None if none is set. Raises ConfigError."""
    if settings.secret_file is None:
        return None
    previous = settings.secret_file_previous
    other = None if previous is None else _read(Path(previous), "secret.file.previous", storage)
    secret = _read(Path(settings.secret_file), "secret.file", storage)
    if secret == other:
        raise ConfigError(
            f"secret.file {settings.secret_file} and secret.file.previous {previous} have the same secret.",
            hint="One must have the old secret, and the other the new one. --secret-file overrides the settings file. "
            'See "Change the secret" in docs/reference/security.md.',
        )
    return ClusterSecret.of(secret, other)


def _read(path: Path, setting: str, storage: Storage) -> bytes:
    try:
        secret = storage.read_bytes(path).strip()
    except OSError as error:
        raise ConfigError(f"{setting} {path}: {error.strerror}.", code="OTTLA-SECRET-UNREADABLE") from error
    if len(secret) < SECRET_BYTES_MIN:
        raise ConfigError(
            f"{setting} {path} has {len(secret)} bytes; at least {SECRET_BYTES_MIN} are needed.",
            code="OTTLA-SECRET-TOO-SHORT",
            hint="Create one: head -c 32 /dev/urandom | base64 > cluster.key",
        )
    return secret


def exposed_files(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield (setting name, path) for each file with a secret that every user of this machine can read."""
    key = "tls_cert" if settings.tls_key is None else "tls_key"  # the key may be in the file of the certificate
    for field in ("secret_file", "secret_file_previous", key, "remote_storage_key_file"):
        path = getattr(settings, field)
        with suppress(OSError):
            if path is not None and Path(path).stat().st_mode & stat.S_IROTH:
                yield setting_name(field), path


def check_secrets_are_hidden(settings: Settings, *, is_on: bool) -> None:
    """Warn of secret files that every user of the machine can read. In security mode ``on``, raise NodeStopped."""
    for setting, path in exposed_files(settings):
        hint = READABLE_HINT.format(path=path)
        if is_on:
            reason = f"{setting} {path} can be read by every user of this machine."
            raise NodeStopped(reason, code="OTTLA-SECRET-READABLE", hint=hint)
        log.warning("secret.readable", file=path, hint=hint)


def lock_directory(stack: ExitStack, path: Path, storage: Storage, rng: RandomSource) -> LockedDirectory:
    """Open the data directory, locked for this process until ``stack`` is closed. Raises NodeStopped."""
    try:
        return stack.enter_context(open_directory(path, storage, rng))
    except IdentityRefused as refused:
        raise NodeStopped(refused.message, code=refused.code) from refused
    except OSError as error:
        raise disk_refused(path, error) from error


def free_space(settings: Settings, storage: Storage) -> None:
    """Delete the ballast file, which reserves space, if the disk is too full for a start. Raises NodeStopped."""
    path = Path(settings.data)
    try:
        if storage.free_bytes(path) < settings.disk_ballast_bytes and release_ballast(storage, path):
            log.warning("disk.ballast_released", path=str(path))
    except OSError as error:
        raise disk_refused(path, error) from error


async def wait_for_space(settings: Settings, storage: Storage, problem: StorageFull) -> None:
    """Wait until another replay of the journals may succeed. The ballast file is deleted first."""

    def free_bytes() -> int:
        total = 0
        for directory in settings.log_directories:
            with suppress(OSError):  # the next start reports it
                total += storage.free_bytes(directory)
        return total

    path, before = Path(settings.data), free_bytes()
    log.warning("node.waiting_for_space", path=str(path), problem=str(problem))
    with suppress(OSError):
        if release_ballast(storage, path):
            log.warning("disk.ballast_released", path=str(path))
    while True:
        await asyncio.sleep(FULL_PAUSE_S)
        if free_bytes() > min(before, 2 * GENERATION_BYTES_MAX):
            return


def make_bootstrap_handler(
    settings: Settings,
    directory: LockedDirectory,
    secret: bytes | None,
    rng: RandomSource,
    original: Sequence[str] = (),
) -> BootstrapHandler:
    """Return the endpoint through which this node and the nodes in ``join`` bootstrap a cluster. Raises ConfigError.

    The addresses in ``original``, if there are any, replace the setting ``join``.
    """
    join = original or [f"{host}:{port}" for host, port in settings.join_addresses]
    try:
        return BootstrapHandler(directory, join, secret, rng)
    except ValueError as error:
        raise ConfigError(f"join: {error}.") from error


def check_quorum_files(directory: LockedDirectory, formed: BootstrapResult) -> None:
    """Move a damaged Raft log aside, so that the node fetches the metadata again from the other voters.

    Blocks. Raises NodeStopped if the log is damaged and the other voters alone are not a majority.
    """
    path, storage = directory.path, directory.storage
    known = read_known_voters(path, storage, formed.generation)
    voters = formed.founders if known is None else known.voters
    is_voter, raft = formed.node_id in voters, path / formed.generation.directory
    try:
        damage = find_damage(raft, storage, formed.name, has_voted=is_voter and storage.exists(path / FILE_NAME))
        if damage is None:
            return
        if not voters or (is_voter and len(voters) < VOTERS_TO_SPARE_ONE):
            raise NodeStopped(damage.message, code=damage.code)
        set_aside(raft, storage)
    except OSError as error:
        raise disk_refused(path, error) from error
    hint = "The node fetches the metadata from the other voters, and votes again once it has it."
    log.error(
        "quorum.files_damaged",
        problem=damage.problem,
        moved_to=str(raft / DAMAGED),
        hint=hint,
    )


# --- run record -------------------------------------------------------------------------------------------------------
# The file ``run.json``, by which a node's next start judges how the last run ended (docs/reference/guarantees.md).
#
# A stop is unclean only if acknowledged records may have been lost. The page cache survives a killed process, so that
# stop counts as clean while the same kernel runs. After a power cut, or a failed write or sync, the stop is unclean.

FILE_NAME = "run.json"
OLD_COPY_NAME = "old-copy"


class RunRecord(msgspec.Struct, frozen=True):
    """What a node stores for its next start: its broker epoch, the kernel's boot id, and whether a disk failed."""

    broker_epoch: BrokerEpoch
    boot_id: str | None
    failed: bool = False


def read_run_record(storage: Storage, directory: Path) -> RunRecord | None:
    """Read ``run.json``, or return None before the first run. A corrupt file gives a record with ``failed`` set."""
    path = directory / FILE_NAME
    if not storage.exists(path):
        return None
    try:
        return msgspec.json.decode(storage.read_bytes(path), type=RunRecord)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        log.warning("run.record.unreadable", path=str(path), problem=str(error))
        return RunRecord(BrokerEpoch(0), None, failed=True)


def write_run_record(storage: Storage, directory: Path, record: RunRecord) -> None:
    """Write the record durably. Blocks. Raises OSError."""
    write_atomically(storage, directory / FILE_NAME, msgspec.json.encode(record))


def was_unclean(record: RunRecord | None, clean_epoch: BrokerEpoch | None, boot_id: str | None) -> bool:
    """Return whether the last stop may have lost acknowledged records.

    ``clean_epoch`` is the broker epoch in the clean-shutdown file, if any. ``boot_id`` identifies the current boot.
    """
    if record is None:
        return False  # the first run; the quorum recognises a lost disk by the directory id
    return record.failed or (clean_epoch != record.broker_epoch and power_was_lost(record, boot_id))


def power_was_lost(record: RunRecord | None, boot_id: str | None) -> bool:
    """Return whether unsynced data of the last run may be missing or incomplete.

    That is impossible while the same kernel runs and every write succeeded.
    """
    return record is None or record.failed or boot_id is None or record.boot_id != boot_id


def is_old_copy(storage: Storage, directory: Path) -> bool:
    """Return whether an earlier start has marked the data directory as rolled back to an old copy. Blocks."""
    return storage.exists(directory / OLD_COPY_NAME)


def note_old_copy(storage: Storage, directory: Path, *, is_old: bool) -> None:
    """Create or delete the file that marks the data directory as rolled back. Blocks. Raises OSError."""
    if is_old:
        storage.open(directory / OLD_COPY_NAME, create=True).close()
    else:
        storage.remove(directory / OLD_COPY_NAME)
    storage.sync_directory(directory)
