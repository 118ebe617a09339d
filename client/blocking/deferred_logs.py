"""Keeps the event loops of the blocking SDK from waiting for the locks of ``logging``.

A thread may wait for the loop while it holds one of them: a handler that sends to Ottla has its own lock in ``emit``
and ``flush``, ``dictConfig`` flushes under the module's lock, and a signal handler may interrupt any of these. So in
such a loop, the loggers of the SDK and of asyncio check their level without the lock, and leave the handlers to another
thread. In all other threads they behave as usual.
"""

import contextvars
import logging
import os
import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from ..runtime.native_threads import SerialCalls, SteadyClock, native_local

LOGGERS = ("ottla.client", "ottla.client.reachability", "asyncio")
PENDING_MAX = 10_000
"""While handlers are this far behind, further records go to standard error."""
WAIT_S = 2.0
"""How long a call waits for its log records. It cannot know whether a handler needs a lock of the caller."""
POLL_S = 0.001

_monotonic = SteadyClock().monotonic
_thread = native_local()
_calls = SerialCalls()
_overdue: list[object] = [None]  # the last record for which a wait has timed out
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_calls.forget)


def defer_logs() -> None:
    """From now on, have another thread call the handlers for the log records of this one."""
    _thread.defers = True


@contextmanager
def deferring_logs() -> Iterator[None]:
    """Defer the log records of this thread during the block, and wait for them at its end."""
    defer_logs()
    try:
        yield
    finally:
        del _thread.defers
        wait_for_logs()


def is_inside_logging() -> bool:
    """Return whether this thread may hold a lock of ``logging``."""
    return any(frame.f_globals.get("__package__") == "logging" for frame, _ in traceback.walk_stack(sys._getframe()))


def wait_for_logs() -> None:
    """Wait until the handlers have had the records so far, unless this thread is inside ``logging`` itself."""
    if not _calls.pending or not (pending := _calls.pending.copy()) or _overdue[0] in pending:
        return
    if is_inside_logging():
        return
    until_s = _monotonic() + WAIT_S
    while pending[-1] in _calls.pending:
        if _monotonic() > until_s:
            _overdue[0] = pending[-1]
            return
        time.sleep(POLL_S)


def to_stderr(record: logging.LogRecord) -> bool:
    """Print a record as ``logging`` does without handlers. As a filter, this keeps the record from the handlers."""
    if logging.lastResort is not None and record.levelno >= logging.lastResort.level:
        logging.lastResort.emit(record)
    return False


def _is_enabled_for(logger: logging.Logger, level: int) -> bool:
    if not hasattr(_thread, "defers"):
        return type(logger).isEnabledFor(logger, level)
    return not logger.disabled and level > logger.manager.disable and level >= logger.getEffectiveLevel()


def _call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
    if not hasattr(_thread, "defers"):
        type(logger).callHandlers(logger, record)
    elif len(_calls.pending) < PENDING_MAX:
        _calls.add(partial(contextvars.copy_context().run, _call_handlers_later, logger, record))
    else:
        to_stderr(record)


def _call_handlers_later(logger: logging.Logger, record: logging.LogRecord) -> None:
    try:
        type(logger).callHandlers(logger, record)
    except Exception:  # as from a handler whose producer has been closed
        to_stderr(record)


for _logger in map(logging.getLogger, LOGGERS):  # a filter would come after the lock of ``isEnabledFor``
    vars(_logger).update(isEnabledFor=partial(_is_enabled_for, _logger), callHandlers=partial(_call_handlers, _logger))
