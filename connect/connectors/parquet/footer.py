"""Encodes Parquet files whose footers record the source partition and end offset, and reads these back."""

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from ...model import DestinationError
from .chains import CoveredRange
from .folder import Folder

RANGE_KEY = b"ottla.range"
"""The key of a file's metadata that has its CoveredRange as JSON."""
MAGIC = b"PAR1"
# | ... | footer | length of the footer: u32, little endian | PAR1 |
TRAILER_BYTES = 8


def encode_file(rows: pa.RecordBatch, covered: CoveredRange) -> bytes:
    """Encode rows as a Parquet file, with ``covered`` in the footer's metadata."""
    output = pa.BufferOutputStream()
    with pq.ParquetWriter(output, rows.schema, compression="zstd") as writer:
        writer.write_batch(rows)
        writer.add_key_value_metadata({RANGE_KEY: msgspec.json.encode(covered)})
    return bytes(output.getvalue())


async def read_range(folder: Folder, name: str) -> CoveredRange:
    """Read from a Parquet file's footer which partition and end offset it covers. Raises DestinationError."""
    trailer = await folder.read(name, TRAILER_BYTES)
    try:
        if not trailer.endswith(MAGIC):
            raise ValueError("it is no Parquet file")
        footer = await folder.read(name, int.from_bytes(trailer[:4], "little") + TRAILER_BYTES)
        metadata = pq.read_metadata(pa.BufferReader(MAGIC + footer)).metadata or {}
        return msgspec.json.decode(metadata[RANGE_KEY], type=CoveredRange)
    except (KeyError, ValueError, OSError, pa.ArrowException, msgspec.MsgspecError) as error:
        raise DestinationError(f"{name} is damaged, or is the file of another program") from error
