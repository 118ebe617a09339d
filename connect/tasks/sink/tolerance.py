"""Decides whether a record that a sink cannot write becomes a dead letter, holds its topic, or stops the sink."""

from collections.abc import Sequence

from ...connector import Sink
from ...model import Bad, Batch, DestinationError
from ...secrets import hide
from ..progress import name_of, not_tolerated
from .held_topics import blamed
from .transformed import SinkTransforms


class Tolerance:
    """The setting ``errors.tolerance`` of one sink. Its methods take records as they were before the transforms."""

    def __init__(self, sink: Sink, transforms: SinkTransforms) -> None:
        self._sink, self._transforms = sink, transforms

    def error_for(self, bad: Bad) -> Exception | None:
        """Return the error that keeps the sink at a bad record, or None if the record becomes a dead letter."""
        record, tolerance = bad.record, self._sink.errors_tolerance
        if tolerance == "none":
            return not_tolerated(bad)
        if tolerance != "auto" or not self._transforms.replaces_row(record):
            return None
        after = f"{record.topic}:{record.partition}:{(record.offset or 0) + 1}"
        error = DestinationError(
            hide(
                f"{name_of(record)} cannot be applied: {str(bad).removesuffix('.'):.200}. The destination would be "
                "outdated without it, so it is tried again until you remove the cause, or set errors.tolerance = all. "
                f"To skip it, stop the sink, and run: ottla connect resolve {self._sink.connector_name} --to {after}"
            )
        )
        return blamed(error, record)

    def first_error(self, refused: Sequence[Bad], batch: Batch) -> tuple[int, Bad, Exception] | None:
        """Return the batch's first refused record that may be no dead letter, with its index and its error."""
        by_origin = {bad.record.coordinates: bad for bad in refused}
        for index, record in enumerate(batch):
            if (bad := by_origin.get(record.coordinates)) is not None and (error := self.error_for(bad)) is not None:
                return index, bad, error
        return None
