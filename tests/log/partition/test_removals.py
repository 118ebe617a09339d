"""A log remembers below which offset tombstones may be gone, and assumes the worst if it has forgotten."""

from pathlib import Path

import pytest

from ottla.log.model import Offset
from ottla.log.partition.removals import REMOVALS_FILE, Removals
from tests.simulation.crashing_storage import CrashingStorage

DIRECTORY = Path("/t-0")
CLEANABLE_END = Offset(900)


def stored(offset: int) -> CrashingStorage:
    storage = CrashingStorage(seed=1)
    storage.mkdir(DIRECTORY)
    storage.sync_directory(DIRECTORY.parent)
    removals = Removals(storage)
    removals.raise_to(Offset(offset))
    assert not removals.is_stored(DIRECTORY)
    removals.store(DIRECTORY)
    assert removals.is_stored(DIRECTORY)
    assert not removals.is_stored(Path("/other/t-0"))
    return storage


def loaded(storage: CrashingStorage) -> Offset:
    removals = Removals(storage)
    removals.load(DIRECTORY, CLEANABLE_END)
    return removals.below


@pytest.mark.parametrize("offset", [0, 123])
def test_the_offset_survives_a_power_cut(offset: int) -> None:
    assert loaded(stored(offset).crash()) == offset


def test_without_an_intact_file_every_closed_segment_counts() -> None:
    storage, path = stored(123), DIRECTORY / REMOVALS_FILE
    data = storage.read_bytes(path)
    cut = [data[:size] for size in range(len(data))]
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for damaged in (*cut, *flipped):
        storage.remove(path)
        assert loaded(storage) == CLEANABLE_END
        file = storage.open(path, create=True)
        file.append(damaged)
        file.close()
        assert loaded(storage) == CLEANABLE_END
