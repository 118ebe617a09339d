"""Keeps the cost of commits and queries bounded, in the tables that the sink has created. It runs with their commits.

Deletion has two phases. A sweep lists the sink's files that no snapshot uses, and stores when each was first seen so.
A sweep three days later deletes those that are still unused. Each sweep follows a successful commit, which refuses all
commits that were prepared before it. So no file is deleted whose commit could still succeed.
"""

import logging
from collections import defaultdict
from contextlib import suppress

import msgspec
from pyarrow.fs import FileSelector
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.table import FileScanTask, Table

from ottla.common.messages import show_bytes

from .data_files import DataFiles, file_mark, memory_bytes

log = logging.getLogger("ottla.connect")

DAY_S = 86_400
SNAPSHOT_AGE_S, SNAPSHOTS_MAX = DAY_S, 200
"""Each commit reads and writes the list of all snapshots, so their number is limited too."""
UNUSED_S, SWEEP_EVERY_S = 3 * DAY_S, DAY_S // 4
MERGED_FILES = 16
"""This many small files of one partition and size class are merged. Size classes differ by the same factor."""
TABLE_PROPERTIES = {"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "50"}
REPORTED_BYTES, REPORTED_COPIES = 1 << 30, 10
"""A table's directory is reported if it exceeds this size, and so many times that of the current data files."""
UNUSED_FILES = "metadata/ottla-unused-files"


def expired_snapshots(table: Table, now_s: float) -> list[int]:
    """Return the ids of the snapshots that the next commit removes. Those of branches and tags stay."""
    if not _may_delete(table):
        return []
    named = {reference.snapshot_id for reference in table.metadata.refs.values()}
    newest_first = sorted(table.snapshots(), key=lambda snapshot: -(snapshot.sequence_number or 0))
    return [
        snapshot.snapshot_id
        for rank, snapshot in enumerate(newest_first, 1)
        if snapshot.snapshot_id not in named
        and (rank >= SNAPSHOTS_MAX or snapshot.timestamp_ms / 1000 < now_s - SNAPSHOT_AGE_S)
    ]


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


def sweep(table: Table, now_s: float) -> int:
    """Delete the sink's files that have been unused for long enough, and return their number."""
    location = f"{table.location()}/{UNUSED_FILES}"
    last = _Sweep()
    # Without a readable list, the three days begin again.
    with suppress(FileNotFoundError, msgspec.DecodeError), table.io.new_input(location).open() as stream:
        last = msgspec.json.decode(stream.read(None), type=_Sweep)  # type: ignore[arg-type]
    if now_s < last.at_s + SWEEP_EVERY_S or not _may_delete(table) or not isinstance(table.io, PyArrowFileIO):
        return 0
    scheme, netloc, root = table.io.parse_location(table.location())
    store, mark = table.io.fs_by_scheme(scheme, netloc), file_mark(table)
    listed = store.get_file_info(FileSelector(root, recursive=True))
    _warn_of_copies(table, sum(entry.size or 0 for entry in listed))
    paths = {entry.base_name: entry.path for entry in listed if entry.is_file and mark in entry.base_name}
    unused = {name: last.unused_since_s.get(name, now_s) for name in paths.keys() - _used_names(table.refresh())}
    due = [name for name, since_s in unused.items() if now_s - since_s >= UNUSED_S]
    for name in due:
        with suppress(FileNotFoundError):
            store.delete_file(paths[name])
        del unused[name]
    with table.io.new_output(location).create(overwrite=True) as output:
        output.write(msgspec.json.encode(_Sweep(now_s, unused)))
    return len(due)


def _warn_of_copies(table: Table, stored_bytes: int) -> None:
    """Scattered updates rewrite the whole table at each commit, and can fill a disk before the first deletion."""
    if stored_bytes < REPORTED_BYTES:
        return
    current_bytes = sum(task.file.file_size_in_bytes for task in table.scan().plan_files())
    if stored_bytes > REPORTED_COPIES * current_bytes:
        log.warning(
            "The Iceberg table %s takes %s for %s of current rows, because the files that an upsert replaces stay for "
            "over three days. A higher every_s makes fewer of them.",
            ".".join(table.name()),
            show_bytes(stored_bytes),
            show_bytes(current_bytes),
        )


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
