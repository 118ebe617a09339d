"""Stores in files can be larger than memory, and a restart reads only the records that the files lack."""

import json
import random
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from ottla.streams import App, Store
from ottla.streams.app import MEMORY_BYTES_MIN
from ottla.streams.simulation.memory import MemoryChangelogs
from ottla.streams.state import directory, task_file
from ottla.streams.state.storage import ChangelogBounds
from ottla.streams.state.store import EntryChange
from ottla.streams.state.task_file import StoreCache, TaskFile
from ottla.streams.testing import World
from tests.helpers.synced_tree import check_durable

from .accounts import play_accounts, transactional_io
from .stores import SMALL, open_store, opened, spec_of

pytestmark = pytest.mark.slow


class Killed(TaskFile):
    """A file whose worker never ends in order, so that it lacks the last commits."""

    def close(self) -> None:
        for layer in self.layers:
            layer.written()
        self._notes.clear()
        super().close()


@pytest.mark.parametrize("seed", range(5))
def test_crashes_change_neither_state_nor_outputs(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "TaskFile", Killed if seed % 2 else TaskFile)
    with opened(tmp_path) as storages:
        play_accounts(World(transactional_io(), partitions=3, seed=seed, storages=storages), random.Random(seed))


# --- one store -------------------------------------------------------------------------------------------------------


def shown(store: Store[str, Any], begin: str, end: str, limit: int) -> list[tuple[str, Any]]:
    """Return the entries that queries get, which are only committed ones."""
    found = store.committed(begin.encode(), end.encode(), limit)
    return [(key.decode(), json.loads(data)) for key, data in found]


@pytest.mark.parametrize("is_in_memory", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_a_store_is_a_dictionary(seed: int, tmp_path: Path, *, is_in_memory: bool) -> None:
    """Random calls give the same results as a dictionary, also if memory is short and after the file was closed."""
    rng, spec = random.Random(seed), spec_of(list)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(SMALL), lambda: 0)
    store = Store[str, Any](spec) if is_in_memory else open_store(file, spec)
    present: dict[str, list[int]] = {}
    committed: dict[str, list[int]] = {}
    for position in range(1, 1500):
        key = f"k{rng.randrange(200)}"
        match rng.choice(
            ("get", "get", "set", "set", "change", "del", "prefetch", "look", "query", "commit", "undo", "close")
        ):
            case "get":
                assert store.get(key) == present.get(key)
                assert (key in store) == (key in present)
            case "set":
                store[key] = [position]
                present[key] = [position]
            case "change" if key in present:
                store[key].append(position)
                present[key] = [*present[key], position]
            case "del" if key in present:
                del store[key]
                del present[key]
            case "prefetch":
                store.prefetch([f"k{rng.randrange(200)}" for _ in range(50)])
            case "look" if rng.random() < 0.2:
                assert len(store) == len(present)
                assert sorted(store) == sorted(present)
                assert dict(store.items()) == present
            case "query":
                keys = sorted(f"k{rng.randrange(200)}" for _ in range(2))
                wanted = sorted((key, value) for key, value in committed.items() if keys[0] <= key < keys[1])
                assert shown(store, *keys, 10) == wanted[:10]
                assert shown(store, key, f"{key}\0", 1) == ([(key, committed[key])] if key in committed else [])
            case "commit" if rng.random() < 0.3:
                changes = dict(store.changes())
                store.commit()
                if not is_in_memory:
                    file.note(spec.changelog, position, None)
                    file.save()
                assert {key.decode() for key in changes if key} >= {
                    key for key in present | committed if present.get(key) != committed.get(key)
                }
                committed = dict(present)
            case "undo" if rng.random() < 0.3:
                store.roll_back()
                present = dict(committed)
            case "close" if not is_in_memory and rng.random() < 0.1:  # loses uncommitted entries
                file.close()
                store = open_store(file, spec, position)
                present = dict(committed)
    assert dict(store.items()) == present
    assert committed, "this seed tests nothing"
    file.close()


def test_memory_does_not_grow_with_the_store(tmp_path: Path) -> None:
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(100_000), lambda: 0)
    spec = spec_of(int)
    store = open_store(file, spec)
    layer = store._committed
    most = 0
    for begin in range(0, 20_000, 100):
        for number in range(begin, begin + 100):
            store[str(number)] = number
        store.commit()
        most = max(most, len(layer._young) + len(layer._old))  # type: ignore[attr-defined]
    assert len(store) == 20_000
    assert store["5"] == 5
    assert 100 <= most <= 1_000
    file.close()


def test_many_changes_are_committed_early(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("early", memory_bytes=MEMORY_BYTES_MIN)
    app.stream("in", key=int, value=int).count("counts")
    changes, sizes = Store.changes, list[int]()

    def noted(self: Store[Any, Any]) -> list[EntryChange]:
        found = changes(self)
        sizes.append(len(found))
        return found

    monkeypatch.setattr(Store, "changes", noted)
    with opened(tmp_path) as storages, World(app, storages=storages) as world:
        for key in range(10_000):
            world.send("in", 1, key=key)
        world.read("nothing")
    assert sum(sizes) == 10_000
    assert max(sizes) < 3_000


# --- restarts --------------------------------------------------------------------------------------------------------


def counting() -> App:
    app = App("files")
    app.stream("in", key=str, value=int).count("counts").to("out")
    return app


class Reads:
    """Notes which parts of changelogs a worker reads."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.begins: list[int] = []
        self.read = MemoryChangelogs.read
        reads = self

        def noted(
            self: MemoryChangelogs, topic: str, partition: int, begin: int, end: int
        ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
            reads.begins.append(begin)
            return reads.read(self, topic, partition, begin, end)

        monkeypatch.setattr(MemoryChangelogs, "read", noted)


def count_once(world: World, expected: int) -> None:
    world.send("in", 1, key="a")
    assert world.read("out") == [("a", expected)]


def test_a_restart_reads_only_what_the_file_lacks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = Reads(monkeypatch)
    with opened(tmp_path) as storages, World(counting(), storages=storages) as world:
        for count in range(1, 6):
            count_once(world, count)
        end = len(world._topics.logs["files-counts-changelog", 0])
        world.crash()
        count_once(world, 6)
        assert reads.begins == [0, end]


def spoil_text(file: Path) -> None:
    file.write_text("this is no database")


def spoil_end(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:5000])


def spoil_middle(file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[4096:] = bytes(len(data) - 4096)
    file.write_bytes(data)


@pytest.mark.parametrize("spoil", [spoil_text, spoil_end, spoil_middle])
def test_a_damaged_file_is_restored(tmp_path: Path, spoil: Callable[[Path], None]) -> None:
    with opened(tmp_path) as storages, World(counting(), storages=storages) as world:
        for count in range(1, 4):
            count_once(world, count)
        world._loop.run_until_complete(world._stop())
        [path] = tmp_path.rglob("*.sqlite")
        for rest in tmp_path.rglob("*.sqlite-*"):
            rest.unlink()
        spoil(path)
        world._loop.run_until_complete(world._start())
        for count in range(4, 7):
            count_once(world, count)


@pytest.mark.parametrize("is_read", [True, False])
def test_a_file_that_fails_during_the_work_is_restored(tmp_path: Path, is_read: bool) -> None:
    with opened(tmp_path) as storages, World(counting(), storages=storages) as world:
        count_once(world, 1)
        [task] = world._engine.tasks.values()  # type: ignore[union-attr]
        task.storage._db.execute('DROP TABLE "of files-counts-changelog"')  # type: ignore[union-attr]
        if is_read:
            task.stores["counts"]._committed._young.clear()  # type: ignore[union-attr]
        for count in range(2, 5):
            count_once(world, count)
            task.storage.write()  # type: ignore[union-attr]
        assert task.storage.failure is None, "the file was replaced"


@pytest.mark.parametrize(
    ("bounds", "now_ms", "begin"),
    [
        (ChangelogBounds("id", 0, 8), 0, 5),
        (ChangelogBounds("id", 5, 5), 0, 5),
        (ChangelogBounds("other", 0, 8), 0, 0),  # the topic was deleted and made again
        (ChangelogBounds("id", 0, 3), 0, 0),
        (ChangelogBounds("id", 6, 8), 0, 6),  # records after the file's position were deleted
        (ChangelogBounds("id", 0, 8), task_file.TOMBSTONES_MS, 0),  # tombstones after the position may be gone
        (ChangelogBounds("id", 0, 5), task_file.TOMBSTONES_MS, 5),
        (ChangelogBounds("id", 0, 8, removed_below=6, removed_ms=1), 0, 0),
        (ChangelogBounds("id", 0, 8, removed_below=5, removed_ms=1), 0, 5),
        (ChangelogBounds("id", 0, 8, removed_below=6, removed_ms=-60_000), 0, 5),  # gone before the file was written
    ],
)
def test_a_file_that_does_not_fit_its_changelog_is_emptied(
    tmp_path: Path, bounds: ChangelogBounds, now_ms: int, begin: int
) -> None:
    spec = spec_of(int)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(SMALL), lambda: 0)
    store = open_store(file, spec)
    store.load([(b"a", b"\0" * 8)])
    file.note(spec.changelog, 5, b"{}")
    file.close()
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(SMALL), lambda: now_ms)
    file.open()
    assert file.begin(spec.changelog, bounds) == begin
    is_kept = begin == 5
    assert dict(Store(spec, file.layer(spec)).items()) == ({"a": 0} if is_kept else {})
    assert file.times(spec.changelog) == (b"{}" if is_kept else None)
    file.close()


async def test_the_name_of_a_worker_and_the_files_of_a_clean_stop_are_durable(tmp_path: Path) -> None:
    async def work(root: Path) -> None:
        with directory.worker_identity(root / "a/state", "app") as worker, opened(worker.stores) as storages:
            (storage := storages("topic", 0)).open()
            storage.close()

    tree = await check_durable(tmp_path, work)
    assert tree.renames[-1] == (directory.IN_USE_MARKER, []), "the marker of a clean stop comes last"
    assert len(tree.renames) == 2, "a marker that is rewritten in place would be empty for a moment"


def test_files_are_deleted_if_the_machine_stopped_while_they_were_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def starts(number: int | None) -> list[str]:
        """Return the files that a worker finds after the machine has started so many times."""
        monkeypatch.setattr(directory, "boot_id", lambda: number and str(number))
        with opened(tmp_path / "stores") as storages:
            found = [path.name for path in (tmp_path / "stores").rglob("*.sqlite")]
            storage = storages("topic", 0)
            storage.open()
            storage.close()
        return found

    assert starts(1) == []
    assert starts(1) == ["0.sqlite"]
    assert starts(2) == ["0.sqlite"], "the files were synced"
    (tmp_path / "stores" / directory.IN_USE_MARKER).write_text("2")  # as after kill -9
    assert starts(2) == ["0.sqlite"]
    (tmp_path / "stores" / directory.IN_USE_MARKER).write_text("2")
    assert starts(3) == []
    assert starts(None) == ["0.sqlite"], "a system without a boot id keeps synced files"
    with opened(tmp_path / "stores"):
        in_use = (tmp_path / "stores" / directory.IN_USE_MARKER).read_text()
    (tmp_path / "stores" / directory.IN_USE_MARKER).write_text(in_use)
    assert starts(None) == []
