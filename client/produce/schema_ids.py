"""Puts the ids of their schemas in front of records that were encoded before the ids were known."""

from collections.abc import Sequence

from ..serializers import Unframed
from .placement import EncodedRecord, EncodedRecords


async def framed(record: EncodedRecord | EncodedRecords) -> EncodedRecord | EncodedRecords:
    """Return the record, or several, ready for a batch. Raises OttlaError if there is no id for a schema."""
    if isinstance(record, EncodedRecord):
        if type(record.value) is not Unframed and type(record.key) is not Unframed:
            return record
        key, value = await _one(record.key), await _one(record.value)
        grown = _size(key) - _size(record.key) + _size(value) - _size(record.value)
        return record._replace(key=key, value=value, size=record.size + grown)
    columns = record.columns
    if columns.is_framed:
        return record
    values = [await _one(each) for each in columns.values]
    keys = None if columns.keys is None else [await _one(each) for each in columns.keys]
    sizes = [
        size + _size(new) - _size(old) for size, new, old in zip(columns.sizes, values, columns.values, strict=True)
    ]
    if keys is not None and columns.keys is not None:
        sizes = [size + _size(new) - _size(old) for size, new, old in zip(sizes, keys, columns.keys, strict=True)]
    made = columns._replace(values=values, keys=keys, sizes=sizes, largest=max(sizes, default=0), is_framed=True)
    return record._replace(columns=made)


async def _one(content: bytes | None) -> bytes | None:
    return await content.framed() if type(content) is Unframed else content


def _size(content: Sequence[int] | None) -> int:
    return 0 if content is None else len(content)
