"""The Singer protocol: runs taps and targets, parses a tap's records and states, and encodes a target's input."""

import asyncio
import codecs
import hashlib
import json
import logging
import os
import re
import signal
import tempfile
from asyncio.subprocess import PIPE, Process
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec

from ottla.client import ConfigError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import TableHeader
from ottla.client.spi.schemas import text_types
from ottla.common.text_files import NotText, read_text

from ...capture.retention import SHARED
from ...connector import Sink, Source
from ...model import Bad, Headers, Position, Record
from ...tasks.encoding import exact_number
from ...typed_sink import BadRecords
from ..envelopes import check_whole
from ..rows import key_of

log = logging.getLogger("ottla.connect")


# --- subprocesses -----------------------------------------------------------------------------------------------------

LINE_BYTES_MAX = 16 << 20
LAST_LINES = 5


OBJECTS = msgspec.json.Decoder(dict[str, Any], float_hook=exact_number)
"""Reads JSON objects whose numbers keep their digits."""
JSON = msgspec.json.Encoder(decimal_format="number")


class Running:
    """A running Singer tap or target. ``log_tail`` has its last stderr lines, and ``paths`` its files by option."""

    def __init__(self, process: Process, paths: Mapping[str, Path]) -> None:
        self.paths = paths
        self.process = process
        self.log_tail: list[str] = []
        self.reading = asyncio.create_task(self._read_log())

    async def _read_log(self) -> None:
        assert self.process.stderr is not None
        async for line in self.process.stderr:
            text = line.decode("utf-8", "replace").rstrip()
            log.debug("singer: %s", text)
            self.log_tail = [*self.log_tail[1 - LAST_LINES :], text]

    async def feed(self, data: bytes) -> None:
        """Write the program's whole input, and discard its output."""
        stdin, stdout = self.process.stdin, self.process.stdout
        assert stdin is not None
        assert stdout is not None
        output = asyncio.create_task(stdout.read())
        with suppress(ConnectionError):  # it has exited, and its exit code is reported
            stdin.write(data)
            await stdin.drain()
        stdin.close()
        await output

    async def finished(self) -> None:
        """Wait for the program's end. Raises RuntimeError if it has failed."""
        code = await self.process.wait()
        await self.reading
        if code:
            raise RuntimeError(f"the program ended with {code}: {' / '.join(self.log_tail) or 'no error output'}")


@asynccontextmanager
async def running(command: Sequence[str], files: Mapping[str, Any]) -> AsyncIterator[Running]:
    """Run a tap or target, and kill it at the end of the block.

    Each entry of ``files`` becomes an option, such as ``--config FILE``. A Path is passed as it is. Any other value may
    have passwords, and is written as JSON to a temporary file that only the owner can read.
    """
    with tempfile.TemporaryDirectory(prefix="ottla-singer-") as directory:
        arguments = list(command)
        paths = {name: it if isinstance(it, Path) else Path(directory) / f"{name}.json" for name, it in files.items()}
        for name, content in files.items():
            if not isinstance(content, Path):
                paths[name].write_bytes(_ascii(JSON.encode(content).decode()))
            arguments += [f"--{name}", str(paths[name])]
        try:
            process = await asyncio.create_subprocess_exec(
                *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=LINE_BYTES_MAX, start_new_session=True
            )
        except (OSError, IndexError) as error:
            raise ConfigError(f"command cannot be run: {error}.", hint="Name a program that is installed.") from error
        program = Running(process, paths)
        try:
            yield program
        finally:
            with suppress(ProcessLookupError):  # also its child processes
                os.killpg(process.pid, signal.SIGKILL)
            program.reading.cancel()
            await process.wait()


def _ascii(text: str) -> bytes:
    """Escape the non-ASCII characters of JSON text, so that a program can read it in any locale."""
    return re.sub(r"[^\x00-\x7f]+", lambda found: json.dumps(found[0])[1:-1], text).encode()


def file_of(config: str) -> Path | None:
    """Return the file that ``config`` names. None for JSON text, a missing file, or a file with a byte-order mark."""
    if not config or config.lstrip().startswith("{") or not (path := Path(config).absolute()).is_file():
        return None
    return None if path.read_bytes().startswith(codecs.BOM_UTF8) else path


def settings_of(config: str) -> Any:
    """Parse a Singer program's settings from ``config``: JSON text, or a JSON file's path. Raises ConfigError."""
    text = config or "{}"
    if not text.lstrip().startswith("{"):
        try:
            text = read_text(Path(text).read_bytes())
        except OSError as error:
            raise ConfigError(f"config: {text} cannot be read: {error.strerror}.") from None
        except NotText as error:
            raise ConfigError(f"config: {text}: {error}.") from None
    try:
        return json.loads(text, parse_float=exact_number)
    except ValueError:  # its message may have a part of a password
        raise ConfigError("config is no JSON object.", hint='Write {"start_date": "2026-01-01"}, or a file.') from None


# --- reading from a tap -----------------------------------------------------------------------------------------------

EXACT_STATE = "ottla.state"
"""The only field of a position whose state has numbers that a float would change. It has the state as JSON text."""


DeclareStream = Callable[[str, str, list[str]], Awaitable[None]]
"""Prepares the topic of a stream. It gets the stream, the topic and the key properties."""


def stream_declarer(source: Source, settings: Sequence[str], topic: str, *, may_share: bool) -> DeclareStream:
    """Return a function that declares a keyed stream as a captured table. ``settings`` identify what the tap reads."""
    database = hashlib.sha256(JSON.encode(settings)).hexdigest()[:8]  # they may have secrets
    risk = "" if "{stream}" in topic else SHARED

    async def declare(stream: str, named: str, keys: list[str]) -> None:
        if source.capture_topics is not None and named and keys:
            about = TableHeader(source.connector_name, "", stream, dialect="singer")
            table = CapturedTable(named, database, about, tuple(keys), compaction_risk=risk)
            await source.capture_topics.declare(
                [table], [stream] if source.stored_positions else [], may_share=may_share
            )

    return declare


async def read_tap(
    command: Sequence[str], files: dict[str, Any], state: Any, topic: str, silence_s: float, declare: DeclareStream
) -> AsyncGenerator[Record | Bad | Position]:
    """Run a Singer tap, resuming at ``state``, and yield its records and new states.

    ``{stream}`` in ``topic`` is replaced. Changes that the tap makes to its settings are kept in ``files``.
    Raises TimeoutError if the tap writes nothing for ``silence_s``, RuntimeError if it fails, and ConfigError.
    """
    async with running(command, files if state is None else {**files, "state": _state_of(state)}) as program:
        try:
            async with aclosing(_items(program, command[0], state, topic, silence_s, declare)) as items:
                async for item in items:
                    yield item
        finally:
            _keep_settings(command[0], program.paths["config"], files)


async def _items(
    program: Running, name: str, state: Any, topic: str, silence_s: float, declare: DeclareStream
) -> AsyncGenerator[Record | Bad | Position]:
    # Complexity: a flat table with one case for each type of Singer message.
    keys: dict[str, list[str]] = {}
    types: defaultdict[str, Callable[[dict[str, Any]], Headers]] = defaultdict(lambda: text_types({}))
    unknown: set[str] = set()
    topics = _Topics(topic)
    assert program.process.stdout is not None
    while True:
        async with asyncio.timeout(silence_s):
            line = await program.process.stdout.readline()
        if not line:
            break
        message, reason = _message(line)
        kind, stream = str(message.get("type", "")).upper(), message.get("stream")
        named = topics[stream] if isinstance(stream, str) else ""
        if kind == "SCHEMA":
            names = message.get("key_properties") or []
            keys[str(stream)] = [names] if isinstance(names, str) else names
            types[str(stream)] = text_types(message.get("schema"))
            await declare(str(stream), named, keys[str(stream)])
        elif kind == "STATE" and not reason and "value" in message:
            if (value := _position_of(message["value"])) != state:
                state = value
                yield Position(state)
        elif kind == "RECORD" and named and not reason and isinstance(message.get("record"), dict):
            yield _record(named, message["record"], keys.get(str(stream), []), types[str(stream)](message["record"]))
        elif kind == "BATCH":
            raise ConfigError("the tap writes BATCH messages.", hint="Remove batch_config from its settings.")
        elif kind == "RECORD" or reason:  # dlt.tap sets ottla.error
            reason = reason or str(message.get("ottla.error", "the message lacks its stream or its record"))
            yield Bad(Record(named, line.rstrip()), reason)
        elif kind in ("", "STATE") and line.strip():
            log.warning("%s wrote something else than a message: %r", name, line[:200])
        elif kind and kind not in unknown:
            unknown.add(kind)
            log.warning("%s writes messages of the type %.50s, which are not applied.", name, kind)
    async with asyncio.timeout(silence_s):
        await program.finished()


class _Topics(dict[str, str]):
    """Maps each Singer stream to its topic. Raises ConfigError if two stream names sanitize to the same topic."""

    def __init__(self, pattern: str) -> None:
        self._pattern = pattern
        self._streams: dict[str, str] = {}

    def __missing__(self, stream: str) -> str:
        name = re.sub(r"[^A-Za-z0-9._-]", "_", stream)
        topic = self._pattern.replace("{stream}", name)
        if (other := self._streams.setdefault(name, stream)) != stream and topic != self._pattern:
            raise ConfigError(
                f"the streams {other!r} and {stream!r} would share the topic {topic}.",
                hint="Select each in a connector of its own.",
            )
        self[stream] = topic
        return topic


def _position_of(state: Any) -> Any:
    text = JSON.encode(state)
    plain = json.loads(text)
    return plain if JSON.encode(plain) == text else {EXACT_STATE: text.decode()}


def _state_of(position: Any) -> Any:
    is_text = isinstance(position, dict) and position.keys() == {EXACT_STATE}
    return msgspec.Raw(position[EXACT_STATE]) if is_text else position


def _keep_settings(name: str, path: Path, files: dict[str, Any]) -> None:
    """Copy a tap's changes to its temporary config file, such as a new refresh token, back into ``files``."""
    if isinstance(files["config"], Path):
        return
    with suppress(OSError, ValueError):  # it was ended during the write
        if (settings := OBJECTS.decode(path.read_bytes())) != files["config"]:
            files["config"] = settings
            log.warning("%s has changed its settings, which a restart undoes. Keep them in a file without a BOM.", name)


def _message(line: bytes) -> tuple[dict[str, Any], str]:
    """Parse a line of a tap's output into ``(message, error text)``. A line of plain text gives ``({}, "")``."""
    try:
        return OBJECTS.decode(line), ""
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        if not line.lstrip().startswith(b'{"'):
            return {}, ""
        try:
            return json.loads(line), f"the message is no JSON, as with NaN or Infinity: {error}"
        except ValueError:
            return {}, f"the message is no JSON: {error}"


def _record(topic: str, row: dict[str, Any], keys: list[str], headers: Headers) -> Record:
    values = [None if row.get(name) is None else _key_text(row[name]) for name in keys]
    return Record(topic, row, key_of(values) if any(value is not None for value in values) else None, headers)


def _key_text(value: Any) -> str:
    """Format a key field as text. Numbers are normalized, so that 1.50 and 1.5 give the same key."""
    return str(float(value) if isinstance(value, Decimal) and Decimal(repr(float(value))) == value else value)


# --- writing to a target ----------------------------------------------------------------------------------------------

TYPES: dict[type, str] = {bool: "boolean", int: "integer", float: "number", Decimal: "number"}
TYPES |= {str: "string", list: "array", dict: "object"}
SCHEMA_DEPTH_MAX = 20
"""Deeper objects have no ``properties``. Targets validate schemas recursively."""


async def run_target(
    command: Sequence[str], config: Mapping[str, Any], lines: Sequence[str], timeout_s: float | None = None
) -> None:
    """Run a Singer target with ``lines`` as its input, until it exits. Raises RuntimeError or TimeoutError."""
    if lines:
        async with running(command, {"config": config}) as program:
            try:
                async with asyncio.timeout(timeout_s):
                    await program.feed("\n".join([*lines, ""]).encode())
                    await program.finished()
            except TimeoutError:
                raise TimeoutError(f"the target has not written a batch within {timeout_s} s") from None


CANNOT_DELETE = 'the record has no value, and this sink cannot delete rows. To keep such rows, set tombstones = "skip"'


def note_tombstones(sink: Sink, records: Sequence[Record]) -> None:
    """Count and log the records without a value, which ``messages`` has left out."""
    if count := sum(record.value is None for record in records):
        sink.skipped_records += count
        log.warning("%s cannot delete rows, and skips %d records without a value.", sink.connector_name, count)


def by_topic(records: Sequence[Record]) -> dict[str, list[Record]]:
    """Group the records by topic, without tombstones. ``messages`` writes them in this order."""
    found: defaultdict[str, list[Record]] = defaultdict(list)
    for record in records:
        if record.value is not None:
            found[record.topic].append(record)
    return found


def messages(records: Sequence[Record], keys: Sequence[str], tombstones: str = "skip") -> Iterator[str]:
    """Yield a target's input lines: for each topic a SCHEMA message, and then its RECORD messages.

    Raises BadRecords. ``tombstones`` is the sink's setting.
    """
    rows: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
    lines: defaultdict[str, list[str]] = defaultdict(list)
    refused = []
    for record in records:
        try:
            if record.value is not None:
                rows[record.topic].append(row := _row(record, keys))
                lines[record.topic].append(_line({"type": "RECORD", "stream": record.topic, "record": row}))
            elif tombstones == "refuse" or (tombstones == "auto" and keys):
                refused.append(Bad(record, CANNOT_DELETE))
        except Bad as bad:
            refused.append(bad)
        except RecursionError:
            refused.append(Bad(record, "the value is nested too deeply"))
    if refused:
        raise BadRecords(refused)
    for topic, some in rows.items():
        schema = {"type": "object", "properties": _properties(some, SCHEMA_DEPTH_MAX)}
        yield _line({"type": "SCHEMA", "stream": topic, "schema": schema, "key_properties": keys})
        yield from lines[topic]


def _line(message: dict[str, Any]) -> str:
    return JSON.encode(message).decode()


def _row(record: Record, keys: Sequence[str]) -> dict[str, Any]:
    check_whole(record)
    try:
        row = OBJECTS.decode(record.value)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Bad(record, f"the value is no JSON object: {error}") from None
    if missing := [name for name in keys if name not in row]:
        raise Bad(record, f"the value does not have {', '.join(missing)}")
    return row


def _properties(rows: list[dict[str, Any]], depth: int) -> dict[str, dict[str, Any]]:
    """Infer the JSON Schema of each field from these rows.

    Nested objects are described to ``depth`` levels, because a target that flattens them drops undeclared fields.
    """
    values: defaultdict[str, list[Any]] = defaultdict(list)
    for row in rows:
        for name, value in row.items():
            values[name].append(value)
    schemas: dict[str, dict[str, Any]] = {}
    for name, some in values.items():
        types = {TYPES[type(value)] for value in some if value is not None}
        schemas[name] = {"type": [*sorted(types), "null"]}
        if "object" in types and depth and (objects := [value for value in some if value and isinstance(value, dict)]):
            schemas[name]["properties"] = _properties(objects, depth - 1)
    return schemas
