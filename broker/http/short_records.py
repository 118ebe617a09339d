"""Cuts long keys, values and headers, so that a list of large records stays small."""

from ottla.client.consumer import ConsumerRecord


class TruncatedBytes(bytes):
    """The beginning of longer data, which has ``size`` bytes."""

    size: int

    @classmethod
    def of(cls, data: bytes, length: int) -> "TruncatedBytes":
        """Cut ``data``, but no character of UTF-8."""
        end = next((at for at in range(length, max(length - 4, 0), -1) if data[at] & 0xC0 != 0x80), length)
        found = cls(data[:end])
        found.size = len(data)
        return found


def shorten(record: ConsumerRecord, cut: int | None) -> ConsumerRecord:
    """Return the record with at most ``cut`` bytes of its key, its value and each header."""
    if cut is None:
        return record

    def short(data: bytes | None) -> bytes | None:
        return data if data is None or len(data) <= cut else TruncatedBytes.of(data, cut)

    return record._replace(
        key=short(record.key),
        value=short(record.value),
        headers=tuple((name, short(value)) for name, value in record.headers),
    )
