"""Sends the valid records of a batch that a broker has refused for its size, or for some of its records. No I/O.

A broker stores a batch as a whole or not at all. So the producer sends the batch again in *parts*, one at a time and in
order. Records that a refusal names (KIP-467) fail, and are left out. After a refusal that names none, the part is
halved, until it is stored or is a single record. The waiters learn their outcomes when no record is left.

The parts take consecutive numbers from the batch's own range of sequences, as in Kafka's split of a large batch. So no
later batch can overtake them. If an attempt whose response was lost has been stored, the broker refuses any other part
with that first sequence. It cannot take one for a retry either, since each refusal makes the part shorter.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from ottla.protocol.error_codes import ErrorCode

from ..errors import OttlaError

SIZE_ERRORS = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
RECORD_ERRORS = SIZE_ERRORS | {ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP}
"""The refusals that may concern only some records of a batch."""


class StoredRecord(NamedTuple):
    """Where a record of a split batch is stored. ``log_append_time_ms`` is None if it keeps its own timestamp."""

    offset: int
    log_append_time_ms: int | None


class BatchSplit:
    """The progress of a batch that is sent in parts. Records are identified by their index in the whole batch."""

    def __init__(self, record_count: int) -> None:
        self.left = list(range(record_count))  # those without an outcome
        self.part_count = record_count  # the current part is so many of the first ones of ``left``
        self.stored: dict[int, StoredRecord] = {}
        self.refused: dict[int, OttlaError] = {}
        self._in_doubt: list[int] = []  # refused, but also in an attempt whose outcome is unknown

    @property
    def part(self) -> list[int]:
        return self.left[: self.part_count]

    def note_stored(self, base_offset: int, log_append_time_ms: int | None) -> None:
        for offset, index in enumerate(self.part, base_offset):
            self.stored[index] = StoredRecord(offset, log_append_time_ms)
        del self.left[: self.part_count]
        self._in_doubt.clear()
        self.part_count = min(len(self.left), 2 * self.part_count)

    def note_refused(self, errors: Mapping[int, OttlaError], *, maybe_stored: bool) -> bool:
        """Shorten the part. ``errors`` has the records at fault, if any are known, by their index in the part.

        Returns False, and changes nothing, if the broker could take the next part for an earlier attempt.
        """
        part = self.part
        if not errors:
            assert len(part) > 1
            self.part_count //= 2
            return True
        valid = [index for at, index in enumerate(part) if at not in errors]
        if maybe_stored:
            if not valid:
                return False
            self._in_doubt += [part[at] for at in errors]
        self.refused.update((part[at], error) for at, error in errors.items())
        self.left[: len(part)] = valid
        self.part_count = len(valid) or min(len(self.left), len(part))
        return True

    def give_up(self, error: OttlaError) -> None:
        """Fail the records whose outcome is not certain yet."""
        self.refused.update(dict.fromkeys([*self._in_doubt, *self.left], error))

    def calls(self, waiters: Sequence[Any]) -> Iterator[tuple[int, list[OttlaError]]]:
        """Yield the index of each waiter, and the errors of its records. A record with None shares the next waiter."""
        errors: list[OttlaError] = []
        for index, waiter in enumerate(waiters):
            if index in self.refused:
                errors.append(self.refused[index])
            if waiter is not None:
                yield index, errors
                errors = []
