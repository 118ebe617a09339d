"""A log remembers below which offset tombstones may be gone, and assumes the worst if it has forgotten."""

from pathlib import Path

import pytest

from ottla.log.model import NO_TOMBSTONES, Offset, RemovedTombstones
from ottla.log.partition.checkpoint import write_atomically
from ottla.log.partition.removals import REMOVALS_FILE, Removals
from tests.simulation.crashing_storage import CrashingStorage

DIRECTORY = Path("/t-0")
CLEANABLE_END = Offset(900)
TOMBSTONES = RemovedTombstones(Offset(100), 5, 7)


def stored(offset: int) -> CrashingStorage:
    storage = CrashingStorage(seed=1)
    storage.mkdir(DIRECTORY)
    storage.sync_directory(DIRECTORY.parent)
    removals = Removals(storage)
    removals.raise_to(Offset(offset), TOMBSTONES if offset else NO_TOMBSTONES)
    assert not removals.is_stored(DIRECTORY)
    removals.store(DIRECTORY)
    assert removals.is_stored(DIRECTORY)
    assert not removals.is_stored(Path("/other/t-0"))
    return storage


def loaded(storage: CrashingStorage) -> Removals:
    removals = Removals(storage)
    removals.load(DIRECTORY, CLEANABLE_END)
    return removals


@pytest.mark.parametrize("offset", [0, 123])
def test_the_offset_survives_a_power_cut(offset: int) -> None:
    assert loaded(stored(offset).crash()).below == offset
    assert loaded(stored(offset).crash()).tombstones == (TOMBSTONES if offset else NO_TOMBSTONES)


def test_without_an_intact_file_every_closed_segment_counts() -> None:
    storage, path = stored(123), DIRECTORY / REMOVALS_FILE
    data = storage.read_bytes(path)
    cut = [data[:size] for size in range(len(data)) if not data[:size].endswith(b"\n")]
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for damaged in (*cut, *flipped):
        storage.remove(path)
        assert (loaded(storage).below, loaded(storage).tombstones) == (CLEANABLE_END, NO_TOMBSTONES)
        file = storage.open(path, create=True)
        file.append(damaged)
        file.close()
        assert loaded(storage).below == loaded(storage).tombstones.below == CLEANABLE_END


def test_a_file_of_release_0_5_does_not_tell_tombstones_from_markers() -> None:
    storage, path = stored(123), DIRECTORY / REMOVALS_FILE
    write_atomically(storage, path, storage.read_bytes(path).splitlines(keepends=True)[0])
    assert loaded(storage).below == loaded(storage).tombstones.below == 123
