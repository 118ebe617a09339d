"""The sink for OpenSearch and Elasticsearch, exactly once."""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from aiohttp import ClientSession, ClientTimeout

from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Record
from ...secrets import Secret
from ..http.session import check_url, failed, session

DONE = 409
"""The status of a document that the index has in this version, or in a later one."""
BUSY = 429
OF_INDEX = ("cluster_block_exception", "index_closed_exception", "index_not_found_exception", "security_exception")
"""The types of errors that say nothing about a document."""
OF_TARGET = ("op_type of create", "no write index is defined")
"""Parts of the reasons with which a data stream, or an alias, refuses every document."""


class SearchSink(Sink):
    """Writes JSON objects as documents, whose identifiers are the keys of the records.

    A record without a value deletes its document. The version of a document is the record's offset and 1, so records
    that come twice, or late, change nothing.
    """

    url: str
    """Such as ``http://localhost:9200``."""
    index: str = "{topic}"
    """The index, in lower case. ``{topic}`` is replaced."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Basic ${env:SEARCH_LOGIN}`` or ``ApiKey ${env:SEARCH_KEY}``."""

    identifies_by_offset = True

    async def open(self) -> None:
        """See Connector.open."""
        check_url(self.url)
        self._session: ClientSession = session(self.authorization)

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_session"):
            await self._session.close()

    async def write(self, batch: Batch) -> None:
        """See Sink.write."""
        records = list(batch)
        if batch.read is not None:  # the parts of a record have one version, so only the last of a document is sent
            records = list({(each.topic, _identity(each), each.place[:3]): each for each in batch}.values())
        lines = [line for record in records for line in self._lines(record)]
        url, kind = f"{self.url.rstrip('/')}/_bulk", {"Content-Type": "application/x-ndjson"}
        body = b"\n".join([*lines, b""])
        async with self._session.post(url, data=body, headers=kind, timeout=ClientTimeout(60)) as answer:
            if answer.status != 200:
                error = await failed(answer)
                raise DestinationError(str(error)) if answer.status in (401, 403, 404) else error
            done = msgspec.json.decode(await answer.read())
        if done["errors"]:
            for record, item in zip(records, done["items"], strict=True):
                _check(record, *item.values())

    def _lines(self, record: Record) -> Iterator[bytes]:
        """Yield the lines of a bulk request for a record."""
        about = {
            "_index": self.index.replace("{topic}", record.topic).lower(),
            "_id": _identity(record),
            "version": (record.offset or 0) + 1,
            "version_type": "external",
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
        """See Sink.describe."""
        for record in batch:
            yield " ".join(line.decode("utf-8", "backslashreplace") for line in self._lines(record))


def _identity(record: Record) -> str:
    if record.key is None:
        return str(record.place)
    return str(record.key, "utf-8", "backslashreplace")


def _check(record: Record, result: dict[str, Any]) -> None:
    """Raise Bad if the index refuses this document, DestinationError if all, and ConnectionError if it is busy."""
    status = result["status"]
    if status < 300 or status == DONE or (record.value is None and status == 404):
        return
    error = result.get("error") or {}
    reason = error.get("caused_by", {}).get("reason") or error.get("reason")
    if error.get("type") in OF_INDEX or status in (401, 403) or any(part in (reason or "") for part in OF_TARGET):
        raise DestinationError(f"the index refuses all documents: {error.get('type')}: {reason}")
    if status == BUSY or status >= 500:
        raise ConnectionError(f"the index answered {status}: {reason}")
    raise Bad(record, f"the index refuses it: {reason}")
