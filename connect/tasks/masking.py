"""Keeps what a source's transforms mask or drop out of its dead letters.

A source's dead letter is all that is left of its record, so it cannot just refer to the original, as a sink's does. It
has the record as the failed transform got it, with the later masks applied in advance, and a retry resumes at that
transform. If a later mask cannot be applied, there is no safe dead letter, and the source must stop, unless
``errors.tolerance = discard`` lets it give the content up.
"""

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

from ottla.client import ConfigError

from ..model import Bad, Record
from ..secrets import hide
from .encoding import encoded
from .progress import origin_of
from .transforms import LEFT_OUT, BatchTransform, Chain, Failure, as_bad, is_mask, may_hide, name_of_step


class Unmaskable(Bad):
    """A bad record from which a mask cannot remove its fields, so that it must not become a dead letter."""

    def stop(self) -> ConfigError:
        """Return the error that stops the source."""
        key = "" if self.record.key is None else f" with the key {_shown(self.record.key)!r:.200}"
        return ConfigError(
            hide(f"{origin_of(self)}{key} cannot be written, and its dead letter could reveal masked fields: {self}."),
            hint='To continue without the content of such records, set errors.tolerance = "discard", and repeat '
            "ottla connect run or ottla connect apply. To keep this one, correct it or the transforms instead.",
        )

    def discarded(self) -> Bad:
        """Return a dead letter that only says where the record was, and why it has failed."""
        place = f"{self.place}: " if self.place else ""
        bad = Bad(Record(self.record.topic), f"{place}{self}. The record's content is discarded")
        bad.unit, bad.position, bad.withheld = self.unit, self.position, ("key", "value", "headers")
        return bad


def _shown(key: object) -> object:
    return key.decode(errors="replace") if isinstance(key, bytes) else key


def masked_dead_letters(chain: Chain, record: Record, error: Exception) -> list[Bad]:
    """Return the dead letters of a record at which the transforms, or the source itself, have failed.

    There are several if the record was split before. An ``Unmaskable`` is the only item.
    """
    bad = as_bad(record, error)
    bad.pending = "transforms"
    failure = error if isinstance(error, Failure) else Failure(error, 0, [record], is_of_step=False)
    if not chain.hides_despite(failure):
        return [bad]
    parts = _with_corrected_headers(chain, record, failure)
    masked = [each for part in parts if (each := _masked(part, chain.steps[failure.step :], failure)) is not None]
    reason = str(bad)
    if failure is not error and (not masked or _content(masked[0]) != _content(record)):
        reason = f"the source has refused it. {LEFT_OUT}"
    if len(masked) < len(parts):
        is_key_public = all(isinstance(step, BatchTransform) and not step.hides_in_key for step in chain.steps)
        stop = Unmaskable(Record(record.topic, key=record.key if is_key_public else None), reason.removesuffix("."))
        stop.place = bad.place
        return [stop]
    letters = [Bad(each, reason) for each in masked]
    for letter in letters:
        letter.__cause__, letter.pending = bad.__cause__, bad.pending
        letter.passed = list(map(name_of_step, chain.steps[: failure.step]))
    return letters


def _with_corrected_headers(chain: Chain, record: Record, failure: Failure) -> Sequence[Record]:
    """Return the inputs of the failed transform, with the headers that they would have at the end of a chain."""

    def passed(_: Record) -> Sequence[Record]:
        return failure.inputs

    vars(passed)["renames"] = Chain(chain.steps[: failure.step]).renames
    with suppress(Exception):  # the headers or the encoding may be why the record has failed
        return Chain([passed])(record)
    return failure.inputs


def _masked(record: Record, rest: Sequence[Any], failure: Failure) -> Record | None:
    """Apply the masks among the transforms that a record has not passed. Returns None if that is not possible.

    A retry applies them again. So only a built-in mask, which gives the same result twice, may change the record.
    """
    for index, step in enumerate(rest):
        is_built_in, has_failed = isinstance(step, BatchTransform), index == 0 and failure.is_of_step
        if not any(map(may_hide, rest[index + (has_failed and not is_mask(step)) :])):
            break
        if (is_built_in and not step.is_in_place) or (has_failed and may_hide(step)):
            return None
        if may_hide(step):
            try:
                (result,) = Chain([step])(deepcopy(record))
            except Exception:  # a transform may raise anything, or return another number of records
                return None
            if not is_built_in and _content(result) != _content(record):
                return None
            record = result if is_built_in else record
    return record


def _content(record: Record) -> tuple[object, ...]:
    try:
        return encoded(record.key), encoded(record.value), record.headers
    except TypeError, ValueError:
        return record.key, record.value, record.headers
