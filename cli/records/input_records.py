"""Splits the input of `ottla produce` into records, each with its location in the input."""

import asyncio
import codecs
import os
import stat
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import compress
from operator import itemgetter
from typing import TYPE_CHECKING, Annotated, NamedTuple, Protocol

import msgspec

from ottla.client.records import to_timestamp_ms
from ottla.common.command_errors import NotFound
from ottla.common.system import path_of
from ottla.common.text_files import MAGIC_BYTES, NotText, binary_format, binary_refusal, read_text
from ottla.protocol.json_text import (
    compact,
    decode_base64,
    describe_decode_error,
    documents,
    on_one_line,
    partition_number,
)

from .record_text import BadInputRecord, Headers, TextRecord, split_keys

if TYPE_CHECKING:
    from ottla.client.schemas.topic_encoder import SchemaChoice

# --- JSON records -----------------------------------------------------------------------------------------------------
# Reads records from JSON: the lines that `ottla consume -o json` prints, and documents such as an array of them.

FIELDS = ("headers", "key", "offset", "partition", "timestamp", "topic", "value")
HINT = f"Write an object with any of {', '.join(FIELDS)}."
ONE_LINE = "Write each record on one line."
WHOLE_FILE = "--file sends a whole file as one record."
QUOTED = 60
NULL = msgspec.Raw(b"null")


class _Schema(msgspec.Struct):
    """The schema that a key or value had when it was read."""

    id: Annotated[int, msgspec.Meta(ge=1, lt=1 << 32)] | None = None  # None if a header names the schema
    message: str | None = None


class _Fields(msgspec.Struct, forbid_unknown_fields=True):
    """The fields of a record in JSON input. Key, value and headers stay unparsed JSON text."""

    headers: msgspec.Raw = NULL
    key: msgspec.Raw = NULL
    value: msgspec.Raw = NULL
    partition: int | float | str | None = None
    timestamp: int | float | str | None = None
    topic: msgspec.Raw = NULL
    offset: msgspec.Raw = NULL
    key_schema: _Schema | None = None
    value_schema: _Schema | None = None


_FIELDS = msgspec.json.Decoder(_Fields)
_TEXT = msgspec.json.Decoder(str)
_OBJECT = msgspec.json.Decoder(dict[str, msgspec.Raw])
_PAIRS = msgspec.json.Decoder(list[tuple[str, msgspec.Raw]])


def parse_json_record(line: bytes) -> TextRecord:
    """Parse UTF-8 text in the JSON format of ``show_json``. Topic and offset are ignored. Raises BadInputRecord."""
    try:
        fields = _FIELDS.decode(line)
        return TextRecord(
            value=_read_bytes(bytes(fields.value), "value"),
            key=_read_key(bytes(fields.key)),
            headers=_read_headers(bytes(fields.headers)),
            partition=None if fields.partition is None else partition_number(fields.partition),
            timestamp_ms=None if fields.timestamp is None else _read_timestamp(fields.timestamp),
            key_schema=None if fields.key_schema is None else _choice(fields.key_schema),
            value_schema=None if fields.value_schema is None else _choice(fields.value_schema),
        )
    except msgspec.ValidationError as error:  # JSON, but no record
        raise BadInputRecord(f"{_quote(line)} is not a record: {describe_decode_error(error)}.", hint=HINT) from error
    except (msgspec.MsgspecError, RecursionError) as error:
        raise BadInputRecord(f"{_quote(line)} is not JSON: {error}.", hint=ONE_LINE) from error
    except ValueError as error:
        raise BadInputRecord(f"{error}.") from error


def _choice(given: _Schema) -> "SchemaChoice | None":
    from ottla.client.schemas.topic_encoder import SchemaChoice

    return None if given.id is None else SchemaChoice(given.id, given.message)


def _read_key(raw: bytes) -> bytes | None:
    """Convert a JSON key to bytes. Objects and arrays lose their whitespace, so equal keys get the same partition."""
    key = _read_bytes(raw, "key")
    return compact(raw) if key == on_one_line(raw) else key


def _read_bytes(raw: bytes, field: str) -> bytes | None:
    """Convert a JSON value to the bytes of a key, value or header.

    A string becomes its text, ``{"base64": ...}`` is decoded, and null is None. Other values stay JSON, on one line.
    """
    if raw[:1] == b'"':
        return _TEXT.decode(raw).encode()
    if raw == b"null":
        return None
    if b'"base64"' in raw and raw[:1] == b"{" and set(inner := _OBJECT.decode(raw)) == {"base64"}:
        text = msgspec.json.decode(inner["base64"])
        if isinstance(text, str):
            try:
                return decode_base64(text)
            except ValueError as error:
                raise BadInputRecord(f"{field}: {error}.") from error
    return on_one_line(raw)


def _read_headers(raw: bytes) -> Headers:
    if raw in (b"null", b"{}"):
        return ()
    try:
        pairs = _PAIRS.decode(raw) if raw[:1] == b"[" else _OBJECT.decode(raw).items()
    except msgspec.ValidationError as error:
        raise BadInputRecord("the field headers is neither an object nor a list of pairs.") from error
    return tuple([(name, _read_bytes(bytes(content), "headers")) for name, content in pairs])


def _read_timestamp(given: object) -> int:
    try:
        return to_timestamp_ms(given)
    except ValueError as error:
        shown = msgspec.json.encode(given).decode()[:QUOTED]
        raise BadInputRecord(f"timestamp is {shown}, {error}.") from error


def _quote(line: bytes) -> str:
    text = line.decode(errors="replace")
    return repr(text if len(text) <= QUOTED else text[: QUOTED - 3] + "...")


# --- Parsers ----------------------------------------------------------------------------------------------------------


class InputRecord(NamedTuple):
    """A record to produce, the line of the input on which it begins, and its size there in bytes."""

    record: TextRecord
    line: int
    size: int


@dataclass(frozen=True, slots=True)
class InputLines:
    """Records from lines of text, as parallel lists, so that they can be sent without an object for each record."""

    lines: Sequence[bytes]
    numbers: Sequence[int]
    keys: Sequence[bytes | None]
    values: Sequence[bytes]

    def __iter__(self) -> Iterator[InputRecord]:
        for line, number, key, value in zip(self.lines, self.numbers, self.keys, self.values, strict=True):
            yield InputRecord(TextRecord(value, key), number, len(line))

    def only(self, chosen: Sequence[object]) -> "InputLines":
        return InputLines(
            list(compress(self.lines, chosen)),
            list(compress(self.numbers, chosen)),
            list(compress(self.keys, chosen)),
            list(compress(self.values, chosen)),
        )


class BadPart(BadInputRecord):
    """A chunk of the input has a bad record. ``before`` has the valid records that precede it in the chunk."""

    def __init__(self, error: BadInputRecord, before: list[InputRecord]) -> None:
        super().__init__(*error.args, hint=error.hint)
        self.before = before


class RecordParser(Protocol):
    """Reads records from chunks of the input. Raises BadInputRecord, which names the location."""

    def receive(self, chunk: bytes) -> Iterable[InputRecord]:
        """Return the records that ``chunk`` completes."""
        ...

    def end(self) -> Iterable[InputRecord]:
        """Return the remaining records at the end of the input."""
        ...

    def location(self, line: int) -> str:
        """Return the location of a record in the input, for error messages."""
        ...


class LineSplitter:
    r"""Splits chunks of bytes into lines.

    A line ends with ``\n`` or ``\r\n``, or with ``\r`` in a text without any ``\n``. The last line needs no line end.
    """

    def __init__(self) -> None:
        self._rest: list[bytes] = []
        self._has_lines = False

    def receive(self, chunk: bytes) -> list[bytes]:
        """Return the lines that ``chunk`` completes."""
        self._rest.append(chunk)
        if b"\n" not in chunk:
            return []
        text = b"".join(self._rest)
        lines = text.split(b"\n")
        self._rest, self._has_lines = [lines.pop()], True
        return [line.removesuffix(b"\r") for line in lines] if b"\r" in text else lines

    def end(self) -> list[bytes]:
        """Return the lines that are left at the end of the input."""
        rest, self._rest = b"".join(self._rest), []
        return [rest] if rest and self._has_lines else rest.splitlines()


class LineReader(ABC):
    """Reads each line of UTF-8 text as a record."""

    def __init__(self, name: str = "") -> None:
        self._splitter = LineSplitter()
        self._name = name
        self._line = 0
        self._head = b""

    def receive(self, chunk: bytes) -> Iterable[InputRecord]:
        if len(self._head) < MAGIC_BYTES:
            self._head += chunk[:MAGIC_BYTES]
            if name := binary_format(self._head):
                raise BadInputRecord(f"{self.location(1)}: {binary_refusal(name)}. {WHOLE_FILE}")
        return self._read(self._splitter.receive(chunk))

    def end(self) -> Iterable[InputRecord]:
        return self._read(self._splitter.end())

    def _read(self, lines: list[bytes]) -> Iterable[InputRecord]:
        if lines and not self._line:
            lines[0] = lines[0].removeprefix(codecs.BOM_UTF8)
        try:
            read_text(b"\n".join(lines))  # only a check, since records are bytes
        except NotText as error:
            refusal = BadInputRecord(f"{self.location(self._line + error.line)} {error.reason}.", hint=WHOLE_FILE)
            raise BadPart(refusal, list(self._parsed(lines[: error.line - 1]))) from error
        return self._parsed(lines)

    @abstractmethod
    def _parsed(self, lines: list[bytes]) -> Iterable[InputRecord]:
        """Parse ``lines`` into records, and advance the line counter."""

    def location(self, line: int) -> str:
        return f"{self._name}line {line}"


class TextReader(LineReader):
    """Reads each line as a record. Blank lines are skipped only while the input looks like JSON Lines of objects."""

    _has_objects = _has_text = False

    def __init__(self, separator: bytes | None, name: str = "") -> None:
        super().__init__(name)
        self._separator = separator

    def _parsed(self, lines: list[bytes]) -> InputLines:
        first = self._line + 1
        self._line += len(lines)
        return self._without_blanks(
            InputLines(lines, range(first, self._line + 1), *split_keys(lines, self._separator))
        )

    def _without_blanks(self, part: InputLines) -> InputLines:
        if self._has_text:
            return part
        if _are_objects(part.values):  # the fast path of ``_is_record``
            self._has_objects = True
            return part
        return part.only(list(map(self._is_record, part.keys, part.values)))

    def _is_record(self, key: bytes | None, value: bytes) -> bool:
        value = value.strip()
        if value[:1] == b"{" and value[-1:] == b"}":
            self._has_objects = True
        elif value:
            self._has_text = True
        return bool(value) or key is not None or self._has_text or not self._has_objects


def _are_objects(values: Sequence[bytes]) -> bool:
    return all(values) and set(map(itemgetter(0), values)) == {*b"{"} and set(map(itemgetter(-1), values)) == {*b"}"}


class JsonReader(LineReader):
    """Reads each line as a JSON object, and skips empty lines.

    If the first non-empty line begins with ``[``, or is only ``{``, the whole input is parsed as multi-line JSON.
    """

    def __init__(self, name: str = "") -> None:
        super().__init__(name)
        self._whole: list[bytes] | None = None
        self._first = 0

    def end(self) -> Iterable[InputRecord]:
        records = super().end()
        return records if self._whole is None else [*records, *kept(self._documents(self._whole))]

    def _parsed(self, lines: list[bytes]) -> list[InputRecord]:
        return kept(self._records(lines))

    def _records(self, lines: list[bytes]) -> Iterator[InputRecord]:
        for line in lines:
            self._line += 1
            if self._whole is not None:
                self._whole.append(line)
            elif content := line.strip():
                if not self._first and (content[:1] == b"[" or content == b"{"):
                    self._whole = [line]
                else:
                    yield self._one(line, self._line)
                self._first = self._first or self._line

    def _one(self, text: bytes, line: int) -> InputRecord:
        try:
            return InputRecord(parse_json_record(text), line, len(text))
        except BadInputRecord as error:
            raise BadInputRecord(f"{self.location(line)}: {error.args[0]}", hint=error.hint) from error

    def _documents(self, lines: list[bytes]) -> Iterator[InputRecord]:
        before = self._first - 1
        try:
            text = b"\n".join(lines).decode()
            found = list(documents("\n" * before + text))
        except ValueError as error:
            raise BadInputRecord(f"{self._name}{error}.") from error
        for line, document in found:
            yield self._one(document.encode(), line)


def kept(records: Iterator[InputRecord]) -> list[InputRecord]:
    """Collect the records into a list. An invalid record raises BadPart, which carries the records before it."""
    found: list[InputRecord] = []
    try:
        for record in records:
            found.append(record)
    except BadInputRecord as error:
        raise BadPart(error, found) from error
    return found


class FileReader:
    """Reads the whole input as the value of one record, byte for byte."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._parts: list[bytes] = []

    def receive(self, chunk: bytes) -> list[InputRecord]:
        self._parts.append(chunk)
        return []

    def end(self) -> list[InputRecord]:
        value = b"".join(self._parts)
        return [InputRecord(TextRecord(value), 1, len(value))]

    def location(self, line: int) -> str:
        return self._name.removesuffix(", ") or "standard input"


# --- Reading the input ------------------------------------------------------------------------------------------------

CHUNK_BYTES = 1 << 16
STANDARD_INPUT = 0


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield the input in chunks. For a pipe or terminal, await readability first, so the event loop never blocks.

    The descriptor stays in blocking mode, because the shell and our own output may share it.
    """
    waits = _can_be_waited_for(descriptor)
    while True:
        if waits:
            await _readable(descriptor)
        else:
            await asyncio.sleep(0)
        chunk = os.read(descriptor, CHUNK_BYTES)
        if not chunk:
            return
        yield chunk


def _can_be_waited_for(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor)


async def _readable(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)


@contextmanager
def open_inputs(files: Sequence[str]) -> Iterator[list[int]]:
    """Open ``files`` and yield their descriptors. "-", or an empty list, means standard input. Raises NotFound."""
    with ExitStack() as stack:
        descriptors = []
        for path in files or ["-"]:
            if path == "-":
                descriptors.append(STANDARD_INPUT)
                continue
            try:
                descriptors.append(stack.enter_context(open(path, "rb", buffering=0)).fileno())
            except OSError as error:
                raise NotFound(f"{path} cannot be read: {error.strerror}", hint="Name a file.") from error
        yield descriptors


def check_file(descriptor: int, reader: RecordParser) -> None:
    """Validate a whole file and rewind it, so that nothing is sent if a line is invalid. Raises BadInputRecord."""
    for read in file_parts(descriptor, reader):
        read()


def file_parts(descriptor: int, reader: RecordParser) -> Iterator[Callable[[], Iterable[InputRecord]]]:
    """Yield a function that parses each chunk of a file, without moving the file's position.

    A pipe or terminal can be read only once, so it has no parts.
    """
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        return
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    while chunk := os.pread(descriptor, CHUNK_BYTES, position):
        position += len(chunk)
        yield partial(reader.receive, chunk)
    yield reader.end


def name_of(descriptor: int) -> str:
    """Return the prefix ``NAME, `` for error messages about an input file, or "" for a pipe or terminal."""
    if not (path := path_of(descriptor)):
        return ""
    return f"{os.path.basename(path)}, " if stat.S_ISREG(os.fstat(descriptor).st_mode) else ""
