"""Opens two log directories."""

import itertools
from pathlib import Path

from ottla.log.directory.directories import DirectoryOwner, LogDirectories
from ottla.log.model import TopicPartition

from ...simulation.crashing_storage import CrashingStorage, SeededRandomSource
from ..builders import HandClock

DATA, ONE, TWO = Path("/data"), Path("/one"), Path("/two")
OWNER = DirectoryOwner("cluster-id", 1)
TIMES = itertools.count()


def name(number: int) -> TopicPartition:
    return TopicPartition("orders", number)


def opened(storage: CrashingStorage, *paths: Path, owner: DirectoryOwner = OWNER) -> LogDirectories:
    storage.mkdir(DATA)
    storage.sync_directory(Path("/"))
    clock = HandClock()
    clock.seconds = next(TIMES)
    return LogDirectories.open(storage, DATA, paths or (ONE, TWO), owner, clock, SeededRandomSource(1))
