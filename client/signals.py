"""The SDK's handlers of SIGTERM. They stop ``run`` of queues and consumers, or flush the producers of a pool."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from .errors import ConfigError


class _Sigterm:
    """The handler of SIGTERM for all workers of the process that have requested it."""

    def __init__(self) -> None:
        self.stops: list[Callable[[float | None], None]] = []
        self.previous: Any = signal.SIG_DFL
        self.count = 0

    def __call__(self, number: int, frame: object) -> None:
        self.count += 1
        if self.count > 1:  # so that a third signal ends a process whose event loop is blocked
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for stop in list(self.stops):
            stop(None if self.count == 1 else 0.0)

    def restore(self) -> None:
        """Give the signal back to the handler that had it before."""
        signal.signal(signal.SIGTERM, signal.SIG_DFL if self.previous is None else self.previous)

    def after_fork(self) -> None:
        """Let SIGTERM end a forked process, as ``multiprocessing`` expects."""
        if self.stops:
            self.stops = []
            self.restore()


_sigterm = _Sigterm()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_sigterm.after_fork)


_flushes: set[Callable[[], None]] = set()


def flush_at_sigterm(flush: Callable[[], None]) -> None:
    """Call ``flush`` before SIGTERM kills this process, if this thread may set the signal's first handler."""
    _flushes.add(flush)
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _flush_and_die)


def _flush_and_die(number: int, frame: object) -> None:
    signal.signal(number, signal.SIG_DFL)
    try:
        for flush in _flushes:
            flush()
    finally:
        signal.raise_signal(number)


def _is_sigterm_unhandled() -> bool:
    """Return whether SIGTERM would kill the process, or only stop its workers, and this thread may change that.

    A server such as uvicorn has a handler of its own, without which it would never shut down.
    """
    is_main = threading.current_thread() is threading.main_thread()
    return is_main and signal.getsignal(signal.SIGTERM) in (signal.SIG_DFL, _sigterm, _flush_and_die)


@contextmanager
def stopped_by_sigterm(stop: Callable[[float | None], None]) -> Iterator[None]:
    """Call ``stop`` with None at the first SIGTERM, and with a grace period of 0 at the second. Raises ConfigError."""
    if threading.current_thread() is not threading.main_thread():
        raise ConfigError("only the main thread gets signals.", hint="Call stop() from your signal handler.")
    if not _sigterm.stops:
        _sigterm.count = 0
        _sigterm.previous = signal.signal(signal.SIGTERM, _sigterm)
    elif _sigterm.count:
        stop(None)
    _sigterm.stops.append(stop)
    try:
        yield
    finally:
        if stop in _sigterm.stops:  # not so after a fork
            _sigterm.stops.remove(stop)
            if not _sigterm.stops:
                _sigterm.restore()


def stopping_on_sigterm(
    wanted: bool | None, stop: Callable[[], object], exit_with: Callable[[int], object]
) -> AbstractContextManager[None]:
    """Call ``stop`` at the first SIGTERM, and ``exit_with`` at the second. None means: if it is unhandled."""

    def on_signal(grace_s: float | None) -> None:
        stop() if grace_s is None else exit_with(128 + signal.SIGTERM)

    return stopped_by_sigterm(on_signal) if (_is_sigterm_unhandled() if wanted is None else wanted) else nullcontext()
