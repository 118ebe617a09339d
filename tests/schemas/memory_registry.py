"""The registry without any node: this process decides on requests and replays their records."""

import asyncio
import json
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from ottla.broker.coordinator.schemas.preparation import Preparation
from ottla.broker.coordinator.schemas.records import RegistryError, decode_record, encode_key, encode_value
from ottla.broker.coordinator.schemas.requests import parse_request
from ottla.broker.coordinator.schemas.table import SchemaTable
from ottla.protocol.schemas import SchemasRequest


async def _at_once[T](work: Callable[[], T]) -> T:
    return work()


class MemoryRegistry:
    """``log`` has the bytes of all records, as the topic would."""

    def __init__(self) -> None:
        self.log: list[tuple[bytes, bytes | None]] = []
        self.table = SchemaTable()
        self.message = ""

    def ask(self, method: str, target: str, body: object = None) -> Any:
        """Return the answer, or the code of the error, whose text is then in ``message``."""
        url = urlsplit(target)
        pairs = parse_qsl(url.query, keep_blank_values=True)
        properties = dict(zip([v for k, v in pairs if k == "key"], [v for k, v in pairs if k == "value"], strict=True))
        path = tuple(unquote(part) for part in url.path.split("/") if part)
        request = SchemasRequest(method, path, dict(pairs), json.dumps(body).encode(), properties=properties)
        try:
            decide = asyncio.run(Preparation(_at_once).prepare(self.table, parse_request(request)))
            response = decide(self.table)
        except RegistryError as refusal:
            self.message = f"{refusal} {refusal.hint}"
            return refusal.code
        for record in response.records:
            self._write(encode_key(record), encode_value(record))
        return response.document

    def _write(self, key: bytes, value: bytes | None) -> None:
        self.log.append((key, value))
        record = decode_record(key, value)
        assert record is not None
        self.table.replay(record, 0)

    def restart(self, *, compacted: bool) -> None:
        """Forget everything, and read the log again."""
        log = list(dict(self.log).items()) if compacted else self.log
        self.log, self.table = [], SchemaTable()
        for key, value in log:
            if value is not None or not compacted:
                self._write(key, value)

    def add(self, subject: str, schema: object, kind: str = "AVRO", **more: object) -> Any:
        """Register a schema, and return its id or the code of the error."""
        text = schema if isinstance(schema, str) else json.dumps(schema)
        found = self.ask("POST", f"/subjects/{subject}/versions", {"schema": text, "schemaType": kind, **more})
        return found["id"] if isinstance(found, dict) else found
