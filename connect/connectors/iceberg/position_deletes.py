"""Reads and writes position delete files, which name the deleted rows of data files by path and row number.

A delete file belongs to one partition. If it names only one data file, its bounds show which, and readers open it only
for that one. Other delete files are opened for each data file of the partition.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import _read_deletes
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat, ManifestEntry
from pyiceberg.table import Table

from ottla.client import ConfigError

from .manifests import CACHE
from .state import name_of

_PATH_ID, _POSITION_ID = 2147483546, 2147483545
_SCHEMA = pa.schema(
    pa.field(name, kind, nullable=False, metadata={"PARQUET:field_id": str(field_id)})
    for name, kind, field_id in (("file_path", pa.string(), _PATH_ID), ("pos", pa.int64(), _POSITION_ID))
)
Partition = tuple[int, object]
"""The id of a partition spec, and the values of its fields."""


def partition_of(file: DataFile) -> Partition:
    """Return the partition of a data file or a delete file."""
    return file.spec_id, file.partition


def only_target(delete_file: DataFile) -> str | None:
    """Return the path of the data file if a delete file names only one."""
    lower, upper = ((bounds or {}).get(_PATH_ID) for bounds in (delete_file.lower_bounds, delete_file.upper_bounds))
    return lower.decode() if lower and lower == upper else None


def _content(delete_file: DataFile, io: FileIO) -> dict[str, pa.ChunkedArray]:
    return CACHE.get(
        delete_file.file_path,
        lambda: _read_deletes(io, delete_file),
        lambda by_path: sum(len(path) + 1000 + positions.nbytes for path, positions in by_path.items()),
    )


class PositionDeletes:
    """The delete files of a snapshot. Raises ConfigError for equality deletes, which pyiceberg cannot apply."""

    def __init__(self, table: Table, entries: Iterable[ManifestEntry]) -> None:
        self._io = table.io
        self.entries = list(entries)
        self._by_path: defaultdict[str, list[ManifestEntry]] = defaultdict(list)
        self._by_partition: defaultdict[Partition, list[ManifestEntry]] = defaultdict(list)
        for entry in self.entries:
            if entry.data_file.content != DataFileContent.POSITION_DELETES:
                hint = "Let that program compact the table, for example with Spark's rewrite_data_files."
                raise ConfigError(f"another program has written equality deletes into {name_of(table)}.", hint=hint)
            if path := only_target(entry.data_file):
                self._by_path[path].append(entry)
            else:
                self._by_partition[partition_of(entry.data_file)].append(entry)

    def files_for(self, data: ManifestEntry) -> list[DataFile]:
        """Return the delete files that a reader opens for a data file."""
        file = data.data_file
        entries = (*self._by_path.get(file.file_path, ()), *self._by_partition.get(partition_of(file), ()))
        return [entry.data_file for entry in entries if (entry.sequence_number or 0) >= (data.sequence_number or 0)]

    def of(self, data: ManifestEntry) -> pa.ChunkedArray:
        """Return the positions of a data file's deleted rows. One may be there twice."""
        parts = (_content(file, self._io).get(data.data_file.file_path) for file in self.files_for(data))
        return pa.chunked_array([chunk for part in parts if part is not None for chunk in part.chunks], pa.int64())

    def targets(self, delete_file: DataFile) -> Iterable[str]:
        """Return the paths of the data files that a delete file names."""
        return [path] if (path := only_target(delete_file)) else _content(delete_file, self._io).keys()


def write_deletes(table: Table, uuid: UUID, positions: Mapping[DataFile, pa.Array]) -> DataFile:
    """Write a delete file for data files of one partition. The specification demands that its rows are sorted."""
    targets = sorted(positions, key=lambda file: file.file_path.encode())
    ordered = {file.file_path: pa.chunked_array([positions[file].unique().sort()]) for file in targets}
    location = table.location_provider().new_data_location(f"{uuid}-deletes.parquet")
    output = table.io.new_output(location)
    with (
        output.create() as stream,
        pq.ParquetWriter(
            stream, _SCHEMA, compression="zstd", use_dictionary=["file_path"], store_schema=False
        ) as writer,
    ):
        parts = (pa.table([pa.repeat(path, len(rows)), rows], schema=_SCHEMA) for path, rows in ordered.items())
        writer.write_table(pa.concat_tables(parts))
    delete_file = DataFile.from_args(
        content=DataFileContent.POSITION_DELETES,
        file_path=location,
        file_format=FileFormat.PARQUET,
        partition=targets[0].partition,
        record_count=sum(map(len, ordered.values())),
        file_size_in_bytes=len(output),
        lower_bounds={_PATH_ID: targets[0].file_path.encode()},
        upper_bounds={_PATH_ID: targets[-1].file_path.encode()},
    )
    delete_file.spec_id = targets[0].spec_id
    return delete_file
