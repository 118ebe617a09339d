"""The kinds of files in a node's data directory, and the harms that can be done to them."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path, PurePosixPath
from random import Random
from re import fullmatch, sub

from ottla.log.batch.records import batches_in

from ..crashing_storage import CrashingStorage
from ..small_key_indexes import BLOCK_BYTES

Files = dict[str, bytes]
"""Content by path, relative to the data directory."""

# --- kinds ------------------------------------------------------------------------------------------------------------

PLACES = ("first", "middle", "last")
OF_SEGMENTS = ("log", "index", "timeindex", "txnindex", "txncrc", "snapshot")
WHOLE_SEGMENT, WHOLE_PARTITION, WHOLE_RAFT = "logs/P/N.*", "logs/P/*", "raft/*"
GROUPS = (*(f"{WHOLE_SEGMENT} {place}" for place in PLACES), WHOLE_PARTITION, WHOLE_RAFT)
"""Files that are lost together. They are only deleted."""

KEY_RUN = "logs/P/ID.N.keys"
KINDS = (
    *(f"logs/P/N.{suffix} {place}" for suffix in OF_SEGMENTS for place in PLACES),
    *(f"{KEY_RUN} {place}" for place in PLACES),
    "logs/P/N.*.deleted",
    "logs/P/leader-epoch-checkpoint",
    "logs/P/partition.metadata",
    "logs/P/compacted",
    "logs/P/flush.ack",
    "logs/P/restart-points",
    "logs/P/tombstones-removed",
    "logs/recovery-point-offset-checkpoint",
    "logs/replication-offset-checkpoint",
    "logs/log-start-offset-checkpoint",
    "logs/cleaner-offset-checkpoint",
    "logs/journal.N",
    "logs/uses-journal",
    "logs/meta.properties",
    "logs/.kafka_cleanshutdown",
    *(f"raft/wal/N.wal {place}" for place in PLACES),
    "raft/wal.made",
    "raft/snapshots/N.snapshot first",
    "raft/snapshots/N.snapshot last",
    "raft/copy.snapshot",
    "identity.json",
    "voters.json",
    "run.json",
    "last-time",
    "log-directories.json",
    "metadata-at-level-N.snapshot",
    "ballast",
)
"""The kinds that simulated nodes have. P stands for a partition, ID for its topic's id, and N for a number."""

REAL_KINDS = ("last-backup", "lock", "login-required", "tls/ca.pem", "tls/node.pem")
"""The kinds that only real nodes have (tests/processes/test_damaged_files.py)."""

HISTORY = "history/*"
"""The files of the history, whose names depend on the time. The same test damages all of them."""

UNFINISHED = (".tmp", ".cleaned", ".swap")
"""Suffixes of files that are being written. The tests with power cuts cover them."""


def kind_of(name: str) -> str:
    """Return the kind of a file, without its place."""
    if name.endswith(".deleted"):
        return "logs/P/N.*.deleted"
    if name.endswith(".keys"):
        return KEY_RUN
    if name.startswith("history/"):
        return HISTORY
    return sub(r"\d+", "N", sub(r"^logs/[^/]+/", "logs/P/", name))


def unknown_kinds(names: Iterable[str]) -> set[str]:
    """Return the kinds of these files that the matrix lacks."""
    known = {kind.split()[0] for kind in (*KINDS, *REAL_KINDS, HISTORY)}
    return {kind_of(name) for name in names if not name.endswith(UNFINISHED)} - known


def choose(kind: str, names: Iterable[str]) -> dict[str, list[str]]:
    """Return the files of a kind by their directory. For a kind with a place, that is one file or segment in each."""
    pattern, _, place = kind.partition(" ")
    found: dict[str, list[str]] = {}
    for name in sorted(names):
        is_in_group = kind in GROUPS and fullmatch(pattern.replace(".", r"\.").replace("*", ".*"), kind_of(name))
        if is_in_group or kind_of(name) == pattern:
            found.setdefault("raft" if kind == WHOLE_RAFT else str(PurePosixPath(name).parent), []).append(name)
    if not place:
        return found
    placed = {
        directory: _at(place, [n for n in each if not n.endswith(".deleted")]) for directory, each in found.items()
    }
    return {directory: each for directory, each in placed.items() if each}


def _at(place: str, names: list[str]) -> list[str]:
    stems = sorted({name.rpartition(".")[0] for name in names if name.endswith(".log")})
    stems = stems or sorted({name.rpartition(".")[0] for name in names})
    wanted = {"first": stems[:-1][:1], "middle": stems[1:-1][(len(stems) - 2) // 2 :][:1], "last": stems[-1:]}[place]
    return [name for name in names if name.rpartition(".")[0] in wanted]


def read_files(storage: CrashingStorage, root: Path, below: str = "") -> Files:
    """Return all files in a directory."""
    files: Files = {}
    for name in storage.listdir(root / below):
        if storage.file_size(root / below / name) is None:
            files |= read_files(storage, root, f"{below}{name}/")
        else:
            files[below + name] = storage.read_bytes(root / below / name)
    return files


# --- harms ------------------------------------------------------------------------------------------------------------

ENTRY_BYTES = {".index": 8, ".timeindex": 12, ".txnindex": 34, ".keys": BLOCK_BYTES}


def _cut_between(name: str, data: bytes, rng: Random) -> bytes:
    """Cut a file where a batch, an entry or a line ends, so that its format does not show it."""
    suffix = PurePosixPath(name).suffix
    if suffix == ".log":
        sizes = [batch.size_bytes for batch in batches_in(data)]
        ends = [sum(sizes[:count]) for count in range(1, len(sizes))]
    elif suffix in ENTRY_BYTES:
        ends = list(range(ENTRY_BYTES[suffix], len(data), ENTRY_BYTES[suffix]))
    else:
        ends = [at + 1 for at, byte in enumerate(data[:-1]) if byte == ord("\n") and data.isascii()]
    return data[: rng.choice(ends)] if ends else data


def _flip(name: str, data: bytes, rng: Random) -> bytes:
    """Flip one bit. In a text, a digit becomes another one, because the format does not show that."""
    changed = bytearray(data)
    digits = [at for at, byte in enumerate(data) if chr(byte).isdigit()] if data.isascii() and 0 not in data else []
    if digits and rng.random() < 0.75:
        changed[rng.choice(digits)] ^= 1
    elif data:
        changed[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(changed)


CHANGES: Mapping[str, Callable[[str, bytes, Random], bytes]] = {
    "empty": lambda name, data, rng: b"",
    "cut": lambda name, data, rng: data[: rng.randrange(1, len(data))] if len(data) > 1 else data,
    "cut-between": _cut_between,
    "flip": _flip,
}
HARMS = ("delete", *CHANGES, "older")


def harmed(harm: str, name: str, versions: list[bytes], rng: Random) -> bytes | None:
    """Return a file's content after a harm, or None if it is deleted. ``versions`` end with the current content."""
    if harm == "delete":
        return None
    if harm == "older":
        return next((each for each in reversed(versions) if each and each != versions[-1]), versions[-1])
    return CHANGES[harm](name, versions[-1], rng)
