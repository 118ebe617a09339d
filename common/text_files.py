"""Decodes the UTF-8 text that people write, and recognizes the binary formats that are mistaken for text."""

import re

MAGIC_BYTES = 16
"""This many bytes at the beginning of a file identify its format."""
TABLE_FORMATS = {
    "Parquet": rb"PAR1[\x00-\x08\x15-\x19]|PARE(?s:..)\x00\x00",
    "Avro": rb"Obj\x01",
    "Arrow": rb"ARROW1\x00\x00|\xff\xff\xff\xff(?s:...)\x00",
    "Feather": rb"FEA1\x00",
    "SQLite": rb"SQLite format 3\x00",
}
_MAGIC_NUMBERS = TABLE_FORMATS | {
    "gzip": rb"\x1f\x8b",
    "bzip2": rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)",
    "xz": rb"\xfd7zXZ\x00",
    "zstd": rb"\x28\xb5\x2f\xfd",
    "LZ4": rb"\x04\x22\x4d\x18",
    "Snappy": rb"\xff\x06\x00\x00sNaPpY|\x82SNAPPY\x00",
    "ZIP or XLSX": rb"PK\x03\x04",
    "XLS": rb"\xd0\xcf\x11\xe0",
}


def binary_format(head: bytes) -> str | None:
    """Return the name of the binary format, such as gzip, of a file that begins with ``head``, or None."""
    return next((name for name, magic in _MAGIC_NUMBERS.items() if re.match(magic, head)), None)


def binary_refusal(name: str) -> str:
    """Return why a file in this binary format is not read as lines, and what to do."""
    remedy = "Send its rows with send_table, or export them as JSON lines"
    return (
        f"it is in the format {name}, not text. {remedy if name in TABLE_FORMATS else 'Unpack it, or save it as text'}"
    )


class NotText(ValueError):
    """The bytes are not UTF-8 text. ``line`` is the first invalid line, counted from 1."""

    def __init__(self, line: int, fault: str) -> None:
        self.line, self.reason = line, f"{fault}; save the text as UTF-8"
        super().__init__(f"line {line} {self.reason}")


def read_text(data: bytes) -> str:
    """Decode UTF-8, with or without a byte-order mark. Keeps the line endings. Raises NotText."""
    before, zero, _ = data.partition(b"\0")
    try:
        text = before.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise NotText(error.object.count(b"\n", 0, error.start) + 1, "is not UTF-8") from error
    if zero:  # UTF-16 without a byte-order mark is often valid UTF-8
        raise NotText(text.count("\n") + 1, "has a zero byte, as UTF-16 does")
    return text


def one_line_end(text: str) -> str:
    r"""Return the text with ``\n`` at the end of each line, in place of ``\r\n`` or ``\r``."""
    return text.replace("\r\n", "\n").replace("\r", "\n")
