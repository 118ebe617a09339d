"""Finds the records that make a batch fail.

A sink names the records that it refuses, if it can. A batch that fails otherwise is bisected. A record for which the
sink raises Bad is bad. A record that fails alone with another error is a *suspect*, since the destination may be at
fault. It is bad only once a *witness* was written: a later record of the same topic with all the suspect's fields. A
tombstone, or a record that lacks one of them, proves nothing.

Where records may be written twice, suspects are tried once more after their witnesses, because the destination may have
recovered in between. A sink that stores its offsets cannot go back, so a write past a suspect must include a witness.
Directly before that write, the destination must accept an empty batch, and then refuse the suspects again.
"""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import msgspec

from ottla.client import ConfigError

from ...model import Bad, Batch, DestinationError, Record
from ..progress import name_of
from .held_topics import blamed

SINGLES_MAX = 100
"""If this many single records in a row cannot be written, the destination is at fault, not the records."""
UNSPLIT_MAX = 500
"""This many records after a bad one are tried together."""
FAILING_S = 30.0
"""The destination is also at fault if nothing could be written for this long. Each attempt may take its time to fail.
"""
UNREACHABLE = ("ConnectionError", "TimeoutError")
"""The name suffixes of connection errors, which no record causes. Not all libraries derive them from OSError."""
OF_RECORD = {"ValueError", "TypeError", "LookupError", "AttributeError", "DataError", "IntegrityError"}
"""The errors that a record usually causes. After any other, an outage gets DROP_PAUSE_S to end."""

DROPPED = (errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE)
DROPS, DROP_PAUSE_S = 3, 1.0
"""A record is suspect after this many connection resets while it is written, with this pause between the attempts."""
DROPPED_MAX = 5
"""If a record resets the connection when there are already this many suspects, the destination is at fault."""


class WriteResult(NamedTuple):
    """The result of writing a batch. Its first ``done`` records are either written or listed in ``bad``.

    ``error`` is set unless the whole batch is done. The rest must be redelivered.
    """

    done: int
    bad: list[Bad]
    error: Exception | None


def is_unreachable(error: Exception) -> bool:
    """Whether an error means that the destination is unreachable."""
    return isinstance(error, OSError) or any(kind.__name__.endswith(UNREACHABLE) for kind in type(error).__mro__)


def is_dropped(error: Exception) -> bool:
    """Whether an error means that the destination has reset or closed the connection. A bad record can cause that."""
    is_known = isinstance(error, ConnectionResetError | ConnectionAbortedError | BrokenPipeError)
    by_name = any(kind.__name__ == "ServerDisconnectedError" for kind in type(error).__mro__)
    return is_known or by_name or (isinstance(error, OSError) and error.errno in DROPPED)


def _is_outage(error: Exception) -> bool:
    return isinstance(error, DestinationError | ConfigError) or (is_unreachable(error) and not is_dropped(error))


def _is_of_record(error: Exception) -> bool:
    return any(kind.__name__ in OF_RECORD for kind in type(error).__mro__)


WriteBatch = Callable[[Batch], Awaitable[object]]
"""Writes records. It returns False if none of them has reached the destination, because transforms dropped them."""


class FailurePolicy(NamedTuple):
    """How a batch that fails is handled."""

    error_for: Callable[[Bad], Exception | None] = lambda _: None
    """Returns the error that ends the batch at a bad record or a suspect, or None if later records may be written."""
    replays: bool = False
    """Whether records may be written again after later ones."""
    before_write: Callable[[Sequence[Bad], Sequence[Bad]], Awaitable[None]] | None = None
    """Called before a write with the bad records and the suspects that precede it. Its errors are not caught."""
    probe: WriteBatch | None = None
    """Writes an empty batch, for a sink that cannot try its suspects again after their witnesses."""


async def write_bisecting(write: WriteBatch, batch: Batch, policy: FailurePolicy | None = None) -> WriteResult:
    """Write a batch. If that fails, split it in halves recursively to isolate the records that fail.

    If the destination does not respond or raises DestinationError, no later record is tried. But if it repeatedly
    resets the connection at one record, that record becomes a suspect, and later ones are tried.
    """
    return await _Bisection(write, batch, policy or FailurePolicy()).run()


class _Bisection:
    """The state of one call of ``write_bisecting``."""

    def __init__(self, write: WriteBatch, batch: Batch, policy: FailurePolicy) -> None:
        self._write = write
        self._batch = batch
        self._policy = policy
        self._parts = [batch] if batch else []  # the next one is last
        self._done = self._tried = 0  # counts; the records between them wait for the suspects' outcome
        self._bad: list[Bad] = []
        self._pending: list[Bad] = []  # the suspects, and the bad records after the first one
        self._suspects: list[Bad] = []
        self._unproven: list[Bad] = []  # the suspects without a witness
        self._doubtful: list[Bad] = []  # the suspects whose errors may be those of an outage
        self._merged_at = -1
        self._error: Exception | None = None

    async def run(self) -> WriteResult:
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + FAILING_S
        while self._parts and len(self._suspects) < SINGLES_MAX and (self._error is None or now_s() < until_s):
            part = self._next_part()
            if part is None or not await self._may_pass_failed():
                break
            done = self._done
            try:
                is_single = len(part) == 1 and not self._suspects
                result = await (_write_one(self._write, part) if is_single else self._write(part))
            except Exception as raised:
                should_continue = self._failed(part, raised)
            else:
                should_continue = await self._succeeded(part, is_written=result is not False)
            if not should_continue:
                break
            if self._done > done:
                until_s = now_s() + FAILING_S
        if self._done == len(self._batch):
            return WriteResult(self._done, self._bad, None)
        if self._suspects and self._error is not None and not is_unreachable(self._error):
            self._error.add_note(f"The sink is held at {name_of(self._suspects[0].record)}.")
        return WriteResult(self._done, self._bad, self._error)

    async def _may_pass_failed(self) -> bool:
        """Prepare a write that moves a stored position past failed records. Returns False if it must not be made."""
        if self._policy.before_write is not None and (self._bad or self._pending):
            await self._policy.before_write(self._bad, self._pending)
        return not self._suspects or self._policy.probe is None or await self._confirm_suspects(self._policy.probe)

    def _next_part(self) -> Batch | None:
        """Return the records to write next, or None if the bisection must stop.

        A sink that stores its offsets may move past suspects only with a write that proves them bad (see the module's
        docstring). So parts are merged until one has a witness for each suspect.
        """
        part = self._parts.pop()
        while not self._policy.replays and _without_witness(self._unproven, part):
            if not self._parts or self._merged_at == self._tried:
                return None
            part = Batch([*part, *self._parts.pop()])
            if not _without_witness(self._unproven, part):
                self._merged_at = self._tried  # if it fails, its halves are not merged again
        return part

    def _failed(self, part: Batch, error: Exception) -> bool:
        """Handle a failed write by splitting ``part`` or blaming its only record. Returns whether to continue."""
        if isinstance(error, Bad) and (index := index_of(error.record, part)) is not None:
            if len(part) > 1:
                # The rest is halved, so that a sink that finds one bad record at a time does not get all of it again.
                middle = (index + 1 + len(part)) // 2 if len(part) - index > UNSPLIT_MAX else len(part)
                rest = part[middle:], part[index + 1 : middle]
                self._parts += filter(len, (*rest, part[index : index + 1], part[:index]))
                return True
            error.record = part[0]
            return self._refused(error)
        self._error = error
        if isinstance(error, DestinationError | ConfigError):
            return False
        if len(part) > 1:
            middle = len(part) // 2
            self._parts += [part[middle:], part[:middle]]
            return True
        if is_unreachable(error) and (not is_dropped(error) or len(self._suspects) == DROPPED_MAX):
            return False
        suspect = Bad(part[0], f"{type(error).__name__}: {error}")
        if isinstance(held := self._policy.error_for(suspect), DestinationError):
            if _is_of_record(error):
                self._error = held
                return False
            blamed(error, part[0])  # in an outage, nobody must be told to skip it
        for collection in (self._pending, self._suspects, self._unproven):
            collection.append(suspect)
        if not _is_of_record(error):
            self._doubtful.append(suspect)
        self._tried += 1
        return held is None

    def _refused(self, bad: Bad) -> bool:
        """Handle a record for which the sink has raised Bad. Returns whether to continue."""
        if (error := self._policy.error_for(bad)) is not None:
            self._error = error
            return False
        self._tried += 1
        if self._suspects:  # the connector may have refused it without contacting the destination
            self._pending.append(bad)
        else:
            self._bad.append(bad)
            self._done = self._tried
        return True

    async def _succeeded(self, part: Batch, is_written: bool) -> bool:
        """Record a successful write, which may prove earlier suspects bad. Returns whether the bisection continues."""
        self._tried += len(part)
        if is_written:
            self._unproven = _without_witness(self._unproven, part)
        if self._unproven:
            return True
        if self._policy.replays and not await self._suspects_fail_again():
            return False
        self._bad += self._pending
        self._pending, self._suspects, self._doubtful = [], [], []
        self._done = self._tried
        return True

    async def _confirm_suspects(self, probe: WriteBatch) -> bool:
        """Return whether the destination works, and still refuses the suspects. One that it takes ends the batch."""
        await asyncio.sleep(DROP_PAUSE_S if self._doubtful else 0)
        try:
            await probe(Batch())
        except Exception as error:
            if not _is_of_record(error) or repr(error) == repr(self._error):  # a sink may fail at ``batch[0]``
                return False
        for suspect in dict.fromkeys((self._suspects[0], *self._doubtful)):
            try:
                await self._write(Batch([suspect.record]))
            except Exception as error:
                if not _is_outage(error):
                    continue
                self._error = error
            else:
                self._bad += self._pending[: self._pending.index(suspect)]
                self._done, self._suspects = (index_of(suspect.record, self._batch) or 0) + 1, []
            return False
        return True

    async def _suspects_fail_again(self) -> bool:
        """Try each suspect once more, and return whether all fail again while the destination is available.

        If one is written, the destination was at fault, and all are redelivered in order.
        """
        for suspect in self._suspects:
            try:
                await self._write(Batch([suspect.record]))
            except Exception as error:
                if _is_outage(error):
                    self._error = error
                    return False
            else:
                return False
        return True


def index_of(record: Record, part: Batch) -> int | None:
    """Return a record's index in ``part``, or None. A sink may rebuild records, so equal offsets also match."""
    found = next((index for index, each in enumerate(part) if each is record), None)
    if found is None and record.offset is not None:
        coordinates = record.topic, record.partition, record.offset
        return next(
            (n for n, each in enumerate(part) if (each.topic, each.partition, each.offset) == coordinates), None
        )
    return found


def _without_witness(suspects: list[Bad], part: Batch) -> list[Bad]:
    """Return the suspects that have no witness in ``part``: a record of their topic with all of their fields."""
    left = [(suspect, _fields(suspect.record)) for suspect in suspects]
    for record in part if left else ():
        fields = _fields(record)
        left = [(each, needed) for each, needed in left if each.record.topic != record.topic or not needed <= fields]
        if not left:
            break
    return [suspect for suspect, _ in left]


def _fields(record: Record) -> frozenset[str | None]:
    """Return the names of a record's JSON fields, for ``_without_witness``.

    The element None stands for having a value, so that a tombstone is no witness for a record with a value.
    """
    if record.value is None:
        return frozenset()
    try:
        value = record.json
    except msgspec.DecodeError, UnicodeDecodeError:
        value = None
    return frozenset((None, *value)) if isinstance(value, dict) else frozenset((None,))


async def _write_one(write: WriteBatch, part: Batch) -> object:
    """Write a single record, and retry if the destination drops the connection. Raises the last error."""
    for _ in range(DROPS - 1):
        try:
            return await write(part)
        except Exception as error:
            if not is_dropped(error):
                raise
        await asyncio.sleep(DROP_PAUSE_S)
    return await write(part)
