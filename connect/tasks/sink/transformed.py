"""Applies a sink's transforms to a batch, and relates the results to the records that were read."""

from collections.abc import Sequence
from copy import copy

from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Origin, Record
from ...typed_sink import TypedSink
from ..encoding import encoded, field_values, json_fields
from ..transforms import UNCHANGED, Transform


class SinkTransforms:
    """The transforms of one sink task."""

    def __init__(self, sink: Sink, transform: Transform) -> None:
        self._sink = sink
        if isinstance(sink, TypedSink) and transform is not UNCHANGED:
            transform = sink.keeping_schemas(transform)
        self._transform = transform

    async def prepare(self, batch: Batch) -> None:
        """Fetch the schemas that ``apply`` needs for a batch."""
        if isinstance(self._sink, TypedSink) and self._transform is not UNCHANGED:
            await self._sink.learn_schemas(batch)

    def apply(self, part: Batch, refused: list[Bad] | None = None) -> Batch:
        """Apply the transforms, if there are any. The result's ``origins`` then has each record's input record.

        If a transform fails, its Bad is appended to ``refused``, or raised if that is None.
        """
        if self._transform is UNCHANGED:
            return part
        records: list[Record] = []
        origins: list[Record] = []
        for origin in part:
            try:
                derived = self._derived(origin)
            except Bad as bad:
                if refused is None:
                    raise
                refused.append(bad)
            else:
                records += derived
                origins += [origin] * len(derived)
        transformed = Batch(records)
        transformed.read, transformed.origins = part, origins
        return transformed

    def _derived(self, origin: Record) -> list[Record]:
        """Apply the transforms to one record, and return the results with keys and values encoded. Raises Bad."""
        try:
            records = list(map(copy, self._transform(origin)))
            for number, record in enumerate(records):
                record.origin = Origin(origin.topic, origin.partition or 0, origin.offset or 0, number)
                for name in ("partition", "offset", "timestamp_ms"):  # which a new record lacks
                    if getattr(record, name) is None:
                        setattr(record, name, getattr(origin, name))
                record.key, record.value = encoded(record.key), encoded(record.value)
        except Bad as bad:
            bad.record = origin
            raise
        except (OSError, DestinationError):  # of a system that the transform calls
            raise
        except Exception as error:
            raise Bad(origin, f"{type(error).__name__}: {error}") from error
        return records

    def identity(self, origin: Record) -> Sequence[str] | None:
        """Return an untransformed record's ``Sink.identity_fields``, or None if the transforms make them unknown."""
        if self._sink.only_appends:
            return ()
        if self._transform is UNCHANGED:
            return self._sink.identity_fields(origin)
        try:
            transformed = self.apply(Batch([origin]))
        except Bad:  # so the key after the transforms is unknown
            fields = self._sink.identity_fields(origin)
            return fields if origin.key is not None or fields == () else None
        identities = {self._transformed_identity(origin, record) for record in transformed} or {()}
        return identities.pop() if len(identities) == 1 else None

    def _transformed_identity(self, origin: Record, transformed: Record) -> tuple[str, ...] | None:
        """Return the fields of ``origin`` that identify the row which ``transformed`` writes.

        Empty if the record's key identifies the row. None if the transforms have changed the identifying values.
        """
        fields, is_same_key = self._sink.identity_fields(transformed), transformed.key == origin.key
        if fields is not None and not fields and (is_same_key or transformed.key is None):
            return ()
        names = tuple(fields or json_fields(transformed.key))
        values = field_values(names, transformed.key, transformed.value)
        if values is not None and values == field_values(names, origin.key, origin.value):
            return names
        return () if is_same_key and origin.key is not None else None
