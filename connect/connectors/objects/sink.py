"""The sink for object stores, exactly once."""

import gzip
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from urllib.parse import quote

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError

from ottla.client import ConfigError

from ...connector import Sink
from ...model import Batch, DestinationError
from ...secrets import Secret
from ..rows import line_of
from .store import connected

END = "ottla-end"
"""The metadata of an object has the offset after its last record under this name."""
Place = tuple[str, int]


class ObjectSink(Sink):
    """Writes records as objects of lines into S3, Google Cloud Storage or Azure.

    An object has successive records of one partition. Its name has the first offset, and an object that exists is never
    replaced, so each record is written once, even if two processes write at the same time.
    """

    url: str
    """Such as ``s3://bucket/folder``, ``gs://bucket`` or ``az://account/container``."""
    name: str = "{topic}/{partition}/{offset}.jsonl"
    """The name of an object. ``{date}`` is the day of its first record in UTC. With ``.gz`` at the end it is packed."""
    every_s: float = 60.0
    """An object ends so many seconds after its first record was read."""
    records: int = 100_000
    """An object has at most so many records."""
    megabytes: int = 64
    """An object has about so many megabytes at most before it is packed."""
    credentials: Secret = Secret("")
    """Such as ``access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}``."""
    cloud_login: bool = False
    """Use the login that the cloud gives this machine."""
    endpoint: str = ""
    """The address of a server that speaks S3, such as ``https://storage.example.com``."""
    region: str = ""
    """The region of the bucket."""

    identifies_by_offset = only_appends = True
    merges_partitions = False

    async def open(self) -> None:
        """See Connector.open."""
        for part in ("{partition}", "{offset}", "{topic}"):
            if part not in self.name:
                raise ConfigError(f"name needs {part}, so that no two objects have the same one.")
        self._store = connected(self.url, self.credentials, self.endpoint, self.region, is_cloud_login=self.cloud_login)
        self.batch_s, self.batch_records, self.batch_bytes = self.every_s, self.records, self.megabytes * 1_000_000
        self._ends: dict[Place, int] = {}

    async def write(self, batch: Batch) -> Mapping[Place, int]:
        """See Sink.write."""
        written: dict[Place, int] = {}
        for topic, partition, offsets, times_ms, _, values, _ in batch.columns:
            place = topic, partition
            lines = [value or b"" for value in values]
            if b"\n" in b"".join(lines):
                lines = [line_of(record)[:-1] for record in batch if (record.topic, record.partition or 0) == place]
            while max(offsets) >= (end := self._ends.get(place, 0)):
                left = [index for index, offset in enumerate(offsets) if offset >= end]
                name = self._name(topic, partition, offsets[left[0]], times_ms[left[0]])
                data = b"\n".join([lines[index] for index in left]) + b"\n"
                self._ends[place] = await self._put(name, data, offsets[left[-1]] + 1)
            written[place] = self._ends[place]
        return written

    async def _put(self, name: str, data: bytes, end: int) -> int:
        """Write an object. Returns the offset after its last record, or after that of the object that exists."""
        try:
            await obstore.put_async(
                self._store,
                name,
                gzip.compress(data, mtime=0) if name.endswith(".gz") else data,
                attributes={"Content-Type": "application/x-ndjson", END: str(end)},
                mode="create",
                use_multipart=False,
            )
        except AlreadyExistsError:  # written before a crash, or by a process that had this partition
            found = await obstore.get_async(self._store, name, options={"head": True})
            known = found.attributes.get(END)
            if known is None:
                raise DestinationError(f"{name} is the object of another program") from None
            return int(known)
        except BaseError as error:  # a store never refuses an object for one of its lines
            raise DestinationError(f"{name} cannot be written: {error}") from error
        return end

    def _name(self, topic: str, partition: int, offset: int, time_ms: int) -> str:
        values = {
            "{topic}": quote(topic, safe=""),
            "{partition}": str(partition),
            "{offset}": f"{offset:019}",
            "{date}": datetime.fromtimestamp(time_ms / 1000, UTC).date().isoformat(),
        }
        name = self.name
        for part, value in values.items():
            name = name.replace(part, value)
        return name

    def describe(self, batch: Batch) -> Iterable[str]:
        """See Sink.describe."""
        for record in batch:
            name = self._name(record.topic, record.partition or 0, record.offset or 0, record.timestamp_ms or 0)
            yield f"{name} {line_of(record).decode('utf-8', 'backslashreplace').rstrip()}"
