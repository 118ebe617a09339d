"""Chooses the damaged bytes. All are such that the product can notice it: below a CRC, or with impossible values.

Never damaged are a batch's base offset and leader epoch, which no CRC covers (as in Kafka), the files with the owner of
a directory, and those of the quorum, because Raft does not survive a voter that forgets its promises.
"""

from pathlib import Path
from random import Random

from ottla.log.directory.manager import PARTITION_NAME
from ottla.log.environment.storage import Storage
from ottla.log.partition.partition_log import PartitionLog
from tests.simulation.crashing_storage import CrashingStorage

BESIDE = (".index", ".timeindex", ".snapshot", ".keys", "leader-epoch-checkpoint")
OF_THE_DIRECTORY = ("-offset-checkpoint", ".kafka_cleanshutdown")
HEADER_BYTES = 61
NOT_COVERED = (*range(8), *range(12, 16))


def spoil_files(
    storage: CrashingStorage, host: str, rng: Random, *, tear: bool, tails: bool, only_logs: bool = False
) -> list[Path]:
    """Damage one to three files of a host that is down, and return them. With ``tails``, also the ends of its logs."""
    hit: list[Path] = []
    for _ in range(rng.choice((1, 1, 2, 3))):
        logs, beside, checkpoints = _files(storage, Path(f"/{host}"), tails=tails)
        dice = 0.0 if only_logs else rng.random()
        some = (logs if dice < 0.5 else beside if dice < 0.8 else checkpoints) or logs or beside or checkpoints
        if some:
            path = rng.choice(some)
            hit += [path] if (_tear if tear else _rot)(storage, path, rng) else []
    return hit


def rot_log(storage: CrashingStorage, log: PartitionLog, rng: Random) -> Path | None:
    """Damage a byte of an open log, most likely one of the newest."""
    segments = [segment for segment in log.segments if segment.size_bytes]
    path = None if not segments else (segments[-1] if rng.random() < 0.7 else rng.choice(segments)).path
    return path if path is not None and _rot(storage, path, rng, late=rng.random() < 0.7) else None


def _files(storage: Storage, root: Path, *, tails: bool) -> tuple[list[Path], list[Path], list[Path]]:
    """Return the logs, the files beside them, and the files about all logs."""
    home = root / "logs"
    logs: list[Path] = []
    beside: list[Path] = []
    for name in storage.listdir(home):
        if PARTITION_NAME.fullmatch(name) is None:
            continue
        names = storage.listdir(home / name)
        found = [home / name / each for each in names if each.endswith(".log")]
        logs += found if tails else found[:-1]
        beside += [home / name / each for each in names if each.endswith(BESIDE)]
    checkpoints = [home / name for name in storage.listdir(home) if name.endswith(OF_THE_DIRECTORY)]
    return logs, beside, [*checkpoints, *([root / "run.json"] if storage.exists(root / "run.json") else [])]


def _tear(storage: CrashingStorage, path: Path, rng: Random) -> bool:
    size = len(storage.read_bytes(path))
    if size:
        storage.tear(path, rng.choice((0, rng.randrange(size), max(0, size - rng.randint(1, 100)))))
    return size > 0


def _rot(storage: CrashingStorage, path: Path, rng: Random, *, late: bool = False) -> bool:
    data = storage.read_bytes(path)
    position = _place_in_log(data, rng, late=late) if path.suffix == ".log" else rng.randrange(len(data) or 1)
    if position is None or position >= len(data):
        return False
    storage.rot(path, position, 1 << rng.randrange(8))
    return True


def _place_in_log(data: bytes, rng: Random, *, late: bool) -> int | None:
    """Return the place of a byte in one of the batches, in its header as often as in its records."""
    starts, position = [], 0
    while position + HEADER_BYTES <= len(data):
        starts.append(position)
        position += 12 + int.from_bytes(data[position + 8 : position + 12], "big")
        if position <= starts[-1]:
            return None  # it is damaged already
    if not starts:
        return None
    at = rng.randrange(max(0, len(starts) - 5), len(starts)) if late else rng.randrange(len(starts))
    end = starts[at + 1] if at + 1 < len(starts) else len(data)
    inside = rng.randrange(HEADER_BYTES) if rng.random() < 0.5 else rng.randrange(end - starts[at])
    return starts[at] + (inside if inside not in NOT_COVERED else 8 + inside % 4)  # some byte of the length
