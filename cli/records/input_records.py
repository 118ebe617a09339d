"""Splits the input of `ottla produce` into records, each with its place in the input."""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from ottla.protocol.json_text import documents
from ottla.protocol.text_files import MarkedText, NotText

from .json_records import parse_json_record
from .record_text import BadInputRecord, TextRecord


class InputRecord(NamedTuple):
    """A record to produce, the line of the input on which it begins, and its size there in bytes."""

    record: TextRecord
    line: int
    size: int


class BadPart(BadInputRecord):
    """A part of the input has a bad record. ``before`` has the records of this part that come before it."""

    def __init__(self, error: BadInputRecord, before: list[InputRecord]) -> None:
        super().__init__(*error.args, hint=error.hint)
        self.before = before


class RecordParser(Protocol):
    """Reads records from chunks of the input. Raises BadInputRecord, which names the place."""

    def receive(self, chunk: bytes) -> list[InputRecord]:
        """Return the records that ``chunk`` completes."""
        ...

    def end(self) -> list[InputRecord]:
        """Return the rest at the end of the input."""
        ...

    def place(self, line: int) -> str:
        """Return the place of a record in the input, for error messages."""
        ...


class LineSplitter:
    r"""Splits chunks of text into lines, as any editor saves them.

    A line ends with ``\n`` or ``\r\n``, or with ``\r`` in a text without any ``\n``. The last line needs no line end. A
    byte-order mark is no part of the first line, and text that it marks as UTF-16 becomes UTF-8.
    """

    def __init__(self) -> None:
        self._text = MarkedText()
        self._rest: list[bytes] = []
        self._has_lines = False

    def receive(self, chunk: bytes) -> list[bytes]:
        """Return the lines that ``chunk`` completes. Raises NotText."""
        return self._split(self._text.receive(chunk))

    def _split(self, text: bytes) -> list[bytes]:
        if b"\n" not in text:
            self._rest.append(text)
            return []
        text = b"".join((*self._rest, text))
        lines = text.split(b"\n")
        self._rest = [lines.pop()]
        self._has_lines = True
        return [line.removesuffix(b"\r") for line in lines] if b"\r" in text else lines

    def end(self) -> list[bytes]:
        """Return the lines that are left at the end of the input. Raises NotText."""
        lines = self._split(self._text.receive(b"", is_last=True))
        rest, self._rest = b"".join(self._rest), []
        if not self._has_lines and b"\r" in rest:
            return rest.removesuffix(b"\r").split(b"\r")
        return [*lines, rest] if rest else lines


class LineReader:
    """Reads each line as a record."""

    def __init__(self, parse: Callable[[bytes], TextRecord], name: str = "") -> None:
        self._splitter = LineSplitter()
        self._parse = parse
        self._name = name
        self._line = 0

    def receive(self, chunk: bytes) -> list[InputRecord]:
        """Return a record for each line that ``chunk`` completes. Raises BadInputRecord."""
        return self._read(lambda: self._splitter.receive(chunk))

    def end(self) -> list[InputRecord]:
        """Return a record for each line that is left. Raises BadInputRecord."""
        return self._read(self._splitter.end)

    def _read(self, split: Callable[[], list[bytes]]) -> list[InputRecord]:
        try:
            return self._parsed(split())
        except NotText as error:
            raise BadInputRecord(f"{self.place(self._line + 1)}: {error}.") from error

    def _parsed(self, lines: list[bytes]) -> list[InputRecord]:
        first = self._line + 1
        self._line += len(lines)
        parse = self._parse
        return [InputRecord(parse(line), number, len(line)) for number, line in enumerate(lines, first)]

    def place(self, line: int) -> str:
        """Return the file's name and the line."""
        return f"{self._name}line {line}"


class FilledLineReader(LineReader):
    """Reads each line as a record, and skips empty lines."""

    def _parsed(self, lines: list[bytes]) -> list[InputRecord]:
        return [each for each in super()._parsed(lines) if each.size]


class JsonReader(LineReader):
    """Reads each line as a JSON object, and skips empty lines.

    If the first line begins an array, or only an object, the whole input is read as one JSON text.
    """

    def __init__(self, name: str = "") -> None:
        super().__init__(parse_json_record, name)
        self._whole: list[bytes] | None = None
        self._first = 0

    def end(self) -> list[InputRecord]:
        """Return the records that are left. Raises BadInputRecord."""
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
            return InputRecord(self._parse(text), line, len(text))
        except BadInputRecord as error:
            raise BadInputRecord(f"{self.place(line)}: {error.args[0]}", hint=error.hint) from error

    def _documents(self, lines: list[bytes]) -> Iterator[InputRecord]:
        before = self._first - 1
        try:
            text = b"\n".join(lines).decode()
            found = list(documents("\n" * before + text))
        except UnicodeDecodeError as error:
            raise BadInputRecord(
                f"{self.place(self._first)}: the text is not UTF-8.", hint="Save it as UTF-8."
            ) from error
        except ValueError as error:
            raise BadInputRecord(f"{self._name}{error}.") from error
        for line, document in found:
            yield self._one(document.encode(), line)


def kept(records: Iterator[InputRecord]) -> list[InputRecord]:
    """Collect records. Raises BadPart, which has those before the bad one."""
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
        """Return nothing, since the record ends with the input."""
        self._parts.append(chunk)
        return []

    def end(self) -> list[InputRecord]:
        """Return the record."""
        value = b"".join(self._parts)
        return [InputRecord(TextRecord(value), 1, len(value))]

    def place(self, line: int) -> str:
        """Return the file's name."""
        return self._name.removesuffix(", ") or "standard input"
