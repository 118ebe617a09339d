"""The sink that writes each record exactly once to an object store."""

import base64
import gzip
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Literal
from urllib.parse import quote, unquote

import msgspec

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey
from ottla.objects.access import BadAccess
from ottla.objects.bucket_store import EXAMPLES, Bucket, kind_of

from ...checkpoints import Checkpoint, Strategy
from ...connector import Sink
from ...model import Bad, Batch, Columns, DestinationError, Record
from ...secrets import Secret
from ..credentials import parse_credentials
from ..days import TIMES_MS
from ..parquet.chains import CoveredRange, FileChains, Output
from ..parquet.options import (
    COLUMN_SETTINGS,
    NAME,
    Headers,
    Keys,
    ParquetOptions,
    Values,
    file_name,
    refuse_settings,
)
from ..rows import line_of
from .folder import ObjectFolder

# --- connecting to an object store ------------------------------------------------------------------------------------


def connected(url: str, credentials: Secret, endpoint: str, region: str, *, is_cloud_login: bool) -> Bucket:
    """Create the Bucket for a URL. It rereads the secret files that ``credentials`` names. Raises ConfigError."""

    def keys() -> dict[str, Any]:
        try:
            return parse_credentials(credentials.reread(), EXAMPLES[kind_of(url)])
        except ConfigError as error:
            raise BadAccess(str(error)) from None

    try:
        return Bucket(url, keys, endpoint=endpoint, region=region, is_cloud_login=is_cloud_login)
    except BadAccess as error:
        raise ConfigError(error.message, hint=error.hint) from None


# --- sink -------------------------------------------------------------------------------------------------------------

END = "ottla-end"
"""The metadata of an object has the offset after its last record under this name."""
AZURE_END = "ottla_end"
"""Azure takes only C# identifiers as names of metadata."""
ORIGIN = "ottlapartition"
"""The metadata with the topic and partition after the transforms."""
RANGE = "ottlarange"
"""The metadata with the ``CoveredRange``, which earlier releases did not write."""
NAME_BYTES_MAX = 1024


class ObjectSink(Sink):
    """Writes records as objects of lines, or as Parquet files, into S3, Google Cloud Storage or Azure.

    An object has successive records of one partition. Its name has the first offset, and an object that exists is never
    replaced, so each record is written once, even if two processes write at the same time.
    """

    url: str
    """Such as ``s3://bucket/folder``, ``gs://bucket`` or ``az://account/container``."""
    name: str = "{topic}/{partition}/{offset}.jsonl"
    """The name of an object. ``{date}`` is the day of all its records in UTC. With ``.gz`` at the end, lines are
    compressed. For Parquet, the default ends with ``.parquet``.
    """
    format: Literal["values", "records", "parquet"] = "values"
    """A line is a record's value, or a JSON object with its offset, timestamp, key and value. ``parquet`` writes a
    column for each field, and needs the extra ``tables``.
    """
    every_s: float = 60.0
    """An object ends at most this many seconds after its first record was read."""
    records: int = 100_000
    """An object has at most this many records."""
    megabytes: int = 64
    """The approximate maximum size of an object in megabytes, before compression."""
    credentials: Secret = Secret("")
    """Such as ``access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}``."""
    cloud_login: bool = False
    """Use the credentials that the cloud provides to this machine."""
    endpoint: str = ""
    """The address of another server than the cloud's, such as ``https://storage.example.com``."""
    region: str = ""
    """The region of the bucket."""
    columns: dict[str, str] = {}  # noqa: RUF012
    """For Parquet: the types of fields, such as ``{price = "decimal(10,2)", at = "timestamp"}``. Other fields have the
    types of their schema, or inferred ones.
    """
    values: Values = "fields"
    """For Parquet: values are JSON objects or have a schema, or they are text or bytes for one column ``value``."""
    keys: Keys = "auto"
    """For Parquet: the type of the column ``_key``. With ``auto``, the registry and the first keys decide."""
    headers: Headers = "text"
    """For Parquet: what the values in the column ``_headers`` are."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    only_appends = True

    def check_settings(self) -> None:
        if self.format == "parquet":
            ParquetOptions.of(self).check()
        else:
            refuse_settings(self, COLUMN_SETTINGS)

    def implementation(self) -> Sink:
        if self.format != "parquet":
            return self
        from ..parquet.sink import ParquetSink

        def open_folder(_connector_name: str) -> ObjectFolder:
            self._connect()
            return ObjectFolder(self._bucket, self._name_bytes_max)

        name = NAME if self.name == ObjectSink.name else self.name
        return ParquetSink(ParquetOptions.of(self)._replace(name=name), open_folder)

    def _connect(self) -> None:
        if "?" in self.url or "#" in self.url:
            raise ConfigError("url has ? or #, where it would end.", hint="In a folder's name, write %3F or %23.")
        self._bucket = connected(
            self.url, self.credentials, self.endpoint, self.region, is_cloud_login=self.cloud_login
        )
        folder = getattr(self._bucket.client(), "prefix", None)
        self._name_bytes_max = NAME_BYTES_MAX - (len(f"{folder}/".encode()) if folder else 0)

    async def open(self) -> None:
        for part in ("{partition}", "{offset}", "{topic}"):
            if part not in self.name:
                raise ConfigError(f"name needs {part}, so that no two objects have the same one.")
        self._connect()
        if len(self._name("t", 0, 0, 0).encode()) > self._name_bytes_max:
            raise ConfigError(f"name and the folder in url make names of more than {NAME_BYTES_MAX} bytes.")
        self.batch_s, self.batch_records, self.batch_bytes = self.every_s, self.records, self.megabytes * 1_000_000
        self._end_name = AZURE_END if self.url.lower().startswith("az:") else END
        self._folder = ObjectFolder(self._bucket, self._name_bytes_max)
        self._chains = FileChains(self._folder, self.name, self._read_range, is_contiguous=False)

    def destination_identity(self) -> object:
        return self.name

    async def load_checkpoints(self, partitions: Sequence[TopicPartitionKey]) -> Iterable[Checkpoint]:
        return await self._chains.load(partitions, self.connector_name)

    async def write(self, batch: Batch) -> Mapping[TopicPartitionKey, int]:
        outputs = [Output(each, partial(self._create, each, self._lines(batch, each))) for each in batch.columns]
        return await self._chains.write(batch, outputs)

    def _lines(self, batch: Batch, columns: Columns) -> list[bytes]:
        """Return one partition's records as lines. Raises Bad if a record's line or object name would be invalid."""
        topic_partition, times_ms = (columns.topic, columns.partition), columns[3]
        records = (record for record in batch if (record.topic, record.partition or 0) == topic_partition)
        if "{date}" in self.name and not (min(times_ms) in TIMES_MS and max(times_ms) in TIMES_MS):
            record = next(record for record in records if (record.timestamp_ms or 0) not in TIMES_MS)
            raise Bad(record, f"the timestamp {record.timestamp_ms} has no date")
        name = self._name(*topic_partition, 0, 0)
        if columns.topic in ("", ".", "..") or len(name.encode()) > self._name_bytes_max:
            raise Bad(next(records), f"the topic {columns.topic!r:.100} makes no valid name of an object")
        if self.format == "values":
            lines = [value or b"" for value in columns.values]
            if b"\n" not in b"".join(lines):
                return lines
        return [self._line(record) for record in records]

    def _line(self, record: Record) -> bytes:
        if self.format == "values":
            return line_of(record)[:-1]
        fields = {"offset": record.offset, "timestamp_ms": record.timestamp_ms} | _text("key", record.key)
        if record.value is None:
            return msgspec.json.encode(fields | {"value": None})
        try:
            fields["value"] = msgspec.Raw(msgspec.json.format(record.value.decode(), indent=-1))
        except UnicodeDecodeError, msgspec.DecodeError, RecursionError:
            fields |= _text("value_text", record.value)
        return msgspec.json.encode(fields)

    async def _create(
        self, records: Columns, lines: list[bytes], name: str, part: slice, covered: CoveredRange
    ) -> bool:
        data = b"\n".join(lines[part]) + b"\n"
        attributes = {
            "Content-Type": "application/x-ndjson",
            self._end_name: str(covered.end),
            ORIGIN: f"{quote(records.topic, safe='')}/{records.partition}",
            RANGE: quote(msgspec.json.encode(covered)),
        }
        return await self._folder.create(
            name, gzip.compress(data, mtime=0) if name.endswith(".gz") else data, attributes
        )

    async def _read_range(self, name: str) -> CoveredRange:
        found = await self._folder.attributes(name)
        if RANGE in found:
            return msgspec.json.decode(unquote(found[RANGE]), type=CoveredRange)
        if not found.get(self._end_name, "").isdecimal():
            raise DestinationError(f"{name} is the object of another program")
        return CoveredRange("", "", 0, int(found[self._end_name]))

    def _name(self, topic: str, partition: int, offset: int, time_ms: int) -> str:
        return file_name(self.name, topic, partition, offset, time_ms)

    def describe(self, batch: Batch) -> Iterable[str]:
        for record in batch:
            name = self._name(record.topic, record.partition or 0, record.offset or 0, record.timestamp_ms or 0)
            yield f"{name} {self._line(record).decode('utf-8', 'backslashreplace').rstrip()}"


def _text(name: str, data: bytes | None) -> dict[str, Any]:
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name.removesuffix('_text')}_base64": base64.b64encode(data or b"").decode()}
