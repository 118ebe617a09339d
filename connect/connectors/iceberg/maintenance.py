"""Keeps the cost of commits and queries bounded, in the tables that the sink has created. It runs with their commits.

Deletion has two phases. A sweep lists the sink's files that no snapshot uses, and stores when each was first seen so.
A sweep three days later deletes those that are still unused. Each sweep follows a successful commit, which refuses all
commits that were prepared before it. So no file is deleted whose commit could still succeed.

Scattered updates replace the whole table at each commit, so these periods would keep thousands of copies. For such a
table the history is limited by size, and unused files stay only as long as a running query may need them.
"""

from collections import defaultdict
from contextlib import suppress

import msgspec
from pyarrow.fs import FileSelector
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.table import FileScanTask, Table
from pyiceberg.table.snapshots import REMOVED_FILE_SIZE, TOTAL_FILE_SIZE, Snapshot

from .data_files import DataFiles, file_mark, memory_bytes

DAY_S = 86_400
SNAPSHOT_AGE_S, SNAPSHOTS_MAX = DAY_S, 200
"""Each commit reads and writes the list of all snapshots, so their number is limited too."""
UNUSED_S, SWEEP_EVERY_S = 3 * DAY_S, DAY_S // 4
MERGED_FILES = 16
"""This many small files of one partition and size class are merged. Size classes differ by the same factor."""
TABLE_PROPERTIES = {"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "50"}
COPIES_MAX, HISTORY_BYTES_MIN = 10, 32 << 20
"""Snapshots keep replaced files of up to so many times the table's size, or of this size if that is more."""
COPIES_UNUSED_S, COPIES_SWEEP_EVERY_S = 3600, 900
SHORT_HISTORY = (
    f"commits replace so many files that snapshots expire early, beyond {COPIES_MAX} times the table's size. "
    "A higher every_s keeps a longer history in less space."
)
UNUSED_FILES = "metadata/ottla-unused-files"


def expired_snapshots(table: Table, now_s: float) -> list[int]:
    """Return the ids of the snapshots that the next commit removes. Those of branches and tags stay."""
    if not _may_delete(table):
        return []
    named = {reference.snapshot_id for reference in table.metadata.refs.values()}
    newest_first = sorted(table.snapshots(), key=lambda snapshot: -(snapshot.sequence_number or 0))
    expired, spare_bytes = [], _history_bytes_max(table)
    for rank, snapshot in enumerate(newest_first, 1):
        is_old = rank >= SNAPSHOTS_MAX or spare_bytes < 0 or snapshot.timestamp_ms / 1000 < now_s - SNAPSHOT_AGE_S
        if is_old and snapshot.snapshot_id not in named:
            expired.append(snapshot.snapshot_id)
        spare_bytes -= _bytes(snapshot, REMOVED_FILE_SIZE)
    return expired


def has_many_copies(table: Table) -> bool:
    """Whether size limits the history. Expiry keeps the snapshot that has crossed the limit, so this stays true."""
    replaced_bytes = sum(_bytes(snapshot, REMOVED_FILE_SIZE) for snapshot in table.snapshots())
    return _may_delete(table) and replaced_bytes > _history_bytes_max(table)


def _history_bytes_max(table: Table) -> int:
    """The largest snapshot counts, so that a TRUNCATE or a large DELETE does not expire the rows before it."""
    largest = max((_bytes(snapshot, TOTAL_FILE_SIZE) for snapshot in table.snapshots()), default=0)
    return max(COPIES_MAX * largest, HISTORY_BYTES_MIN)


def _bytes(snapshot: Snapshot, name: str) -> int:
    return 0 if snapshot.summary is None else int(snapshot.summary[name] or 0)


def _may_delete(table: Table) -> bool:
    return str(table.properties.get("gc.enabled", "true")).lower() == "true"


def merge_small_files(files: DataFiles) -> None:
    """Rewrite the small files that have enough peers. A row is so rewritten once for each size class."""
    snapshot = files.table.current_snapshot()
    if snapshot is None or (snapshot.sequence_number or 0) % 4:  # reading all manifests costs as much as a commit
        return
    groups: defaultdict[object, list[FileScanTask]] = defaultdict(list)
    mark = file_mark(files.table)
    for task in files.stored:
        size = memory_bytes(task.file, mark)
        if size is not None and size < files.small_bytes:
            size_class = min((files.small_bytes // (size + 1)).bit_length() // 4, 2)
            groups[task.file.spec_id, task.file.partition, size_class].append(task)
    for tasks in groups.values():
        if len(tasks) >= MERGED_FILES:
            files.rewrite(tasks)
            files.flush()


class _Sweep(msgspec.Struct):
    at_s: float = 0.0
    unused_since_s: dict[str, float] = {}


def sweep_interval_s(table: Table) -> int:
    """Return the time between two sweeps, each of which reads all manifests."""
    return COPIES_SWEEP_EVERY_S if has_many_copies(table) else SWEEP_EVERY_S


def sweep(table: Table, now_s: float) -> int:
    """Delete the sink's files that have been unused for long enough, and return their number."""
    location = f"{table.location()}/{UNUSED_FILES}"
    last = _Sweep()
    # Without a readable list, the three days begin again.
    with suppress(FileNotFoundError, msgspec.DecodeError), table.io.new_input(location).open() as stream:
        last = msgspec.json.decode(stream.read(None), type=_Sweep)  # type: ignore[arg-type]
    if now_s < last.at_s + sweep_interval_s(table) or not _may_delete(table) or not isinstance(table.io, PyArrowFileIO):
        return 0
    scheme, netloc, root = table.io.parse_location(table.location())
    store, mark = table.io.fs_by_scheme(scheme, netloc), file_mark(table)
    listed = store.get_file_info(FileSelector(root, recursive=True))
    paths = {entry.base_name: entry.path for entry in listed if entry.is_file and mark in entry.base_name}
    unused = {name: last.unused_since_s.get(name, now_s) for name in paths.keys() - _used_names(table.refresh())}
    unused_s = COPIES_UNUSED_S if has_many_copies(table) else UNUSED_S
    due = [name for name, since_s in unused.items() if now_s - since_s >= unused_s]
    for name in due:
        with suppress(FileNotFoundError):
            store.delete_file(paths[name])
        del unused[name]
    with table.io.new_output(location).create(overwrite=True) as output:
        output.write(msgspec.json.encode(_Sweep(now_s, unused)))
    return len(due)


def _used_names(table: Table) -> set[str]:
    """Return the files of all snapshots, without their directories, which programs spell in different ways."""
    used: set[str] = set()
    for snapshot in table.snapshots():
        used.add(snapshot.manifest_list)
        for manifest in snapshot.manifests(table.io):
            if manifest.manifest_path not in used:
                used.add(manifest.manifest_path)
                used.update(entry.data_file.file_path for entry in manifest.fetch_manifest_entry(table.io))
    return {path.rpartition("/")[2] for path in used}
