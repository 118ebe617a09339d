"""The sink connector for OpenSearch and Elasticsearch. Document versions make its writes idempotent."""

import logging
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Literal
from urllib.parse import quote

import msgspec
from aiohttp import ClientSession, ClientTimeout
from yarl import URL

from ottla.client import Client
from ottla.client.spi.schemas import Form

from ...checkpoints import Strategy
from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Record, blaming
from ...secrets import Secret
from ...typed_sink import BadRecords
from ..envelopes import unwrapped, whole_rows
from ..http.session import check_url, failed, session
from ..rows import is_captured_change

log = logging.getLogger("ottla.connect")

Versioned = tuple[Record, int]
CONFLICT, BUSY = 409, 429
OF_SERVER = (401, 403, 404, 405)
VERSION = re.compile(r"current version \[(\d+)\]")
ID_BYTES = 512
ESCAPE = re.compile(rb'(?:^|"\\)\\x(?:[0-9a-f]{2}){2,}(?="|\Z)|\\x([89a-f][0-9a-f])')
"""An invalid byte in a document's id. PostgreSQL's text of a ``bytea``, alone or in JSON, matches without the group."""
NEAR = 2_000
"""Offsets that are less than this apart are looked up with one read of the topic."""
MOVED = "%s replaces %d documents despite a version conflict, since their versions are not offsets of their partitions."
ROLLED = (
    "%s updates and deletes documents only in %s, the write index of the alias %s. Its other indexes may keep older"
    " documents of the same keys."
)
OF_INDEX = (
    "cluster_block_exception",
    "index_closed_exception",
    "index_not_found_exception",
    "routing_missing_exception",
    "security_exception",
)
"""The error types that concern the index, not a document."""
OF_TARGET = ("op_type of create", "no write index is defined", "pipeline with id [")
"""Parts of the reasons with which a data stream, an alias or an index without its pipeline refuses every document."""


class SearchSink(Sink):
    """Writes JSON objects as documents, whose identifiers are the keys of the records.

    A record without a value deletes its document. The version of a document is the record's offset plus 1, so duplicate
    or late records do not replace a newer document from the same partition.
    """

    url: str
    """Such as ``http://localhost:9200``."""
    index: str = "{topic}"
    """The index, in lower case. ``{topic}`` is replaced."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Basic ${env:SEARCH_LOGIN}`` or ``ApiKey ${env:SEARCH_KEY}``."""
    format: Literal["rows", "debezium"] = "rows"
    """Whether values are documents, or change events in Debezium's envelope, whose rows become the documents."""
    mysql_cascades: Literal["refuse", "ignore"] = "refuse"
    """With ``debezium``: whether a MySQL table is held if its foreign keys cascade, or if that is unknown."""

    checkpoint_strategy = Strategy.RECORD_IDS
    _client: Client | None = None

    def destination_identity(self) -> object:
        return str(URL(self.url).with_user(None)).rstrip("/"), self.index

    def record_form(self) -> Form:
        return "events" if self.format == "debezium" else "documents"

    def attach(self, client: Client) -> None:
        self._client = client

    async def open(self) -> None:
        check_url(self.url)
        self._base = str(URL(self.url).with_user(None)).rstrip("/")
        self._session: ClientSession = session(self.authorization, URL(self.url))
        self._write_indexes: dict[str, tuple[str, str | None]] = {}  # by alias, as last checked

    async def close(self) -> None:
        if hasattr(self, "_session"):
            await self._session.close()

    def applies_events(self) -> bool:
        return self.format == "debezium"

    def checks_cascades(self) -> bool:
        return self.applies_events() and self.mysql_cascades == "refuse"

    def replaces_row(self, record: Record) -> bool:
        return self.format == "debezium" or is_captured_change(record)

    async def write(self, batch: Batch) -> None:
        refused: list[Bad] = []
        named: list[tuple[tuple[str, str], Record]] = []
        for record in self._documents(batch):
            try:
                named.append(((record.topic, _identity(batch, record)), record))
            except Bad as bad:
                refused.append(bad)
        if batch.read is not None:  # the parts of a record have one version, so only the last of a document is sent
            named = list({(name, each.coordinates[:3]): (name, each) for name, each in named}.values())
        conflicts = await self._bulk(batch, [(record, (record.offset or 0) + 1) for _, record in named], refused)
        if conflicts:  # only the last record of a document matters
            left_out = {id(bad.record) for bad in refused}
            last = {id(each) for each in {name: each for name, each in named if id(each) not in left_out}.values()}
            conflicts = [each for each in conflicts if id(each[0]) in last]
        newer = await self._newer(conflicts, batch.read or batch)
        if newer:
            log.warning(MOVED, self.connector_name, len(newer))
            if await self._bulk(batch, newer, refused):
                raise ConnectionError("another program writes the same documents")
        if refused:
            raise BadRecords(refused, has_written_others=True)

    def _documents(self, batch: Batch) -> list[Record]:
        return whole_rows(unwrapped(batch) if self.format == "debezium" else batch)

    async def _bulk(self, batch: Batch, given: Sequence[Versioned], refused: list[Bad]) -> list[Versioned]:
        """Write (record, version) pairs in one request. Returns the conflicts, as (record, version in the index)."""
        lines, records = list[bytes](), list[Record]()
        for record, version in given:
            try:
                lines += list(self._lines(batch, record, version))
            except Bad as bad:
                refused.append(bad)
            else:
                records.append(record)
        if not records:
            return []
        url, kind = f"{self._base}/_bulk", {"Content-Type": "application/x-ndjson"}
        body, timeout = b"\n".join([*lines, b""]), ClientTimeout(60)
        async with self._session.post(url, data=body, headers=kind, timeout=timeout, allow_redirects=False) as response:
            if response.status != 200:
                error = await failed(response)
                raise DestinationError(str(error)) if response.status in OF_SERVER or response.status < 400 else error
            done = msgspec.json.decode(await response.read())
        conflicts = []
        targets = {topic: self._target(topic) for topic in {record.topic for record in records}}
        written: dict[str, str] = {}
        changed: dict[str, str] = {}  # the targets with deletions or changes of rows, and their topics
        for record, item in zip(records, done["items"], strict=True):
            (result,) = item.values()
            if result["status"] != CONFLICT:
                target = targets[record.topic]
                if (refusal := _refusal(record, result, target)) is not None:
                    refused.append(refusal)
                elif record.key is not None:
                    written[target] = result.get("_index", target)
                    if record.value is None or self.replaces_row(record):
                        changed[target] = record.topic
            elif current := VERSION.search(str(result.get("error"))):
                conflicts.append((record, int(current[1])))
            else:
                refused.append(Bad(record, f"the index reports a conflict: {result.get('error')}"))
        for target, index in written.items():
            if index != target:
                await self._check_alias(target, index, changed.get(target))
        return conflicts

    async def _check_alias(self, alias: str, index: str, changed_topic: str | None) -> None:
        """Hold a topic of changes if its alias has several indexes, because they reach only its write index."""
        if self._write_indexes.get(alias) == (index, changed_topic):
            return
        url = f"{self._base}/{quote(alias, safe='')}/_alias"
        async with self._session.get(url, timeout=ClientTimeout(60), allow_redirects=False) as response:
            count = len(msgspec.json.decode(await response.read())) if response.status == 200 else None
        if changed_topic and count and count > 1:
            with blaming(changed_topic, DestinationError):
                raise DestinationError(
                    f"the alias {alias} has several indexes, and updates and deletions reach only {index}. "
                    "Reindex the others into it, and remove them from the alias."
                )
        if count != 1:
            log.warning(ROLLED, self.connector_name, index, alias)
        self._write_indexes[alias] = index, changed_topic

    def _target(self, topic: str) -> str:
        return self.index.replace("{topic}", topic).lower()

    async def _newer(self, conflicts: Sequence[Versioned], read: Batch) -> list[Versioned]:
        """Return the records with a version conflict that must still be written, each with a higher version.

        A version is an offset plus 1. A record is skipped if a later record of its key and partition wrote the
        document. Otherwise the key has changed partitions, as when a topic grows, and offsets are not comparable.
        """
        if self._client is None or not conflicts:
            return []
        keys = {(each.topic, each.partition or 0, each.offset or 0): each.key for each in read}
        wanted = sorted({(*record.coordinates[:2], version - 1) for record, version in conflicts} - keys.keys())
        while wanted:
            topic, partition, first = wanted[0]
            near = {each for each in wanted if each[:2] == (topic, partition) and each[2] < first + NEAR}
            wanted = wanted[len(near) :]
            keys |= await _keys_between(self._client, topic, partition, first, max(near)[2])
        return [
            (record, version + 1)
            for record, version in conflicts
            if keys[record.coordinates[:3]] is None
            or keys.get((*record.coordinates[:2], version - 1)) != keys[record.coordinates[:3]]
        ]

    def _lines(self, batch: Batch, record: Record, version: int) -> Iterator[bytes]:
        """Yield the lines of a bulk request for a record."""
        if not 0 < len(_identity(batch, record).encode()) <= ID_BYTES:  # the server would refuse the whole request
            raise Bad(record, f"the key is empty or has more than {ID_BYTES} bytes, so it cannot name a document")
        about = {
            "_index": self._target(record.topic),
            "_id": _identity(batch, record),
            "version": version,
            "version_type": "external_gte",
        }
        if record.value is None:
            yield msgspec.json.encode({"delete": about})
            return
        yield msgspec.json.encode({"index": about})
        try:
            yield msgspec.json.format(record.value, indent=-1)
        except msgspec.DecodeError as error:
            raise Bad(record, f"the value is no JSON: {error}") from None

    def describe(self, batch: Batch) -> Iterable[str]:
        for record in self._documents(batch):
            yield " ".join(
                line.decode("utf-8", "backslashreplace")
                for line in self._lines(batch, record, (record.offset or 0) + 1)
            )


async def _keys_between(
    client: Client, topic: str, partition: int, first: int, last: int
) -> dict[tuple[str, int, int], bytes | None]:
    """Return the keys of a partition's records from the offset ``first`` up to and including ``last``."""
    found: dict[tuple[str, int, int], bytes | None] = {}
    async with client.consumer(topic, partitions=[partition]) as consumer:
        if first >= (await consumer.end_offsets())[partition]:
            return found
    async with client.consumer(topic, partitions=[partition], start=first) as consumer:
        async for record in consumer.read_to_end():
            if record.offset > last:
                break
            found[topic, partition, record.offset] = record.key
    return found


def _identity(batch: Batch, record: Record) -> str:
    """Return the id of a record's document. Raises Bad unless its key is the one key to which that id belongs."""
    if record.key is None:
        return batch.record_id(record)
    identity = str(record.key, "utf-8", "backslashreplace")
    if "\\x" in identity and ESCAPE.sub(_unescaped, identity.encode()) != record.key:
        reason = f"another key has the same document id {identity:.100}, since \\xNN may be text or an invalid byte"
        raise Bad(record, f"{reason}. Encode the keys with a transform, for example in Base64")
    return identity


def _unescaped(found: re.Match[bytes]) -> bytes:
    return bytes([int(found[1], 16)]) if found[1] else found[0]


def _refusal(record: Record, result: dict[str, Any], target: str) -> Bad | None:
    """Return why a document was refused. Raises DestinationError if all are, ConnectionError if the server is busy."""
    status = result["status"]
    if status < 300 or (record.value is None and status == 404):
        return None
    error = result.get("error") or {}
    reason = error.get("caused_by", {}).get("reason") or error.get("reason")
    kind = error.get("type")
    # Errors of the mapping quote the document, and an ingest pipeline may take the name of the index from it.
    is_of_target = kind == "illegal_argument_exception" and any(part in (reason or "") for part in OF_TARGET)
    is_misnamed = kind == "invalid_index_name_exception" and result.get("_index") == target
    if kind in OF_INDEX or status in (401, 403) or is_of_target or is_misnamed:
        raise DestinationError(f"the index refuses all documents: {kind}: {reason}")
    if status == BUSY or status >= 500:
        raise ConnectionError(f"the index returned {status}: {reason}")
    return Bad(record, f"the index refuses it: {reason}")
