"""The SDK's handlers of SIGTERM. They stop ``run`` of queues and consumers, or flush a child process's producers."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ..errors import ConfigError
from .native_threads import start_thread

REPEAT_S = 0.2


class _Sigterm:
    """The process's shared SIGTERM handler. It calls each ``stop`` function registered by ``stopped_by_sigterm``."""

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
        """Restore the previous SIGTERM handler, unless the program has installed another since."""
        if signal.getsignal(signal.SIGTERM) in (self, signal.SIG_DFL):
            signal.signal(signal.SIGTERM, signal.SIG_DFL if self.previous is None else self.previous)

    def after_fork(self) -> None:
        """Let SIGTERM end a forked process, as ``multiprocessing`` expects."""
        if self.stops:
            self.stops = []
            self.restore()


_sigterm = _Sigterm()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_sigterm.after_fork)


class _FlushAndDie:
    """A handler of SIGTERM that flushes the producers, and then lets the signal kill the process."""

    def __init__(self) -> None:
        self._flush: Callable[[], None] | None = None
        self._has_wakeup_fd = False

    def install(self, flush: Callable[[], None]) -> None:
        if not is_main_thread() or not hasattr(signal, "pthread_kill"):
            return
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            self._flush = flush
            self._watch(threading.get_ident())
            signal.signal(signal.SIGTERM, self)

    def _watch(self, main_thread: int) -> None:
        """Start a thread that, after a SIGTERM, resends it to the main thread until the handler runs.

        Python misses a signal that arrives just before the main thread blocks, and the parent would wait for ever.
        """

        def repeat() -> None:
            while numbers := os.read(reader, 64):
                if signal.SIGTERM in numbers and signal.getsignal(signal.SIGTERM) is self:
                    time.sleep(REPEAT_S)
                    signal.pthread_kill(main_thread, signal.SIGTERM)

        reader, writer = os.pipe()
        os.set_blocking(writer, False)
        if (of_event_loop := signal.set_wakeup_fd(writer)) == -1:
            self._has_wakeup_fd = True
            start_thread(repeat, "ottla-sigterm")
        else:  # it wakes the main thread itself
            signal.set_wakeup_fd(of_event_loop)
            os.close(reader)
            os.close(writer)

    def __call__(self, number: int, frame: object) -> None:
        signal.signal(number, signal.SIG_IGN)
        try:
            assert self._flush is not None
            self._flush()
        finally:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def after_fork(self) -> None:
        """Remove the handler and wakeup pipe in a forked child, so its signals do not reach the parent."""
        if self._has_wakeup_fd:
            self._has_wakeup_fd = False
            signal.set_wakeup_fd(-1)
        if signal.getsignal(signal.SIGTERM) is self:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


_flush_and_die = _FlushAndDie()
flush_at_sigterm = _flush_and_die.install
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_flush_and_die.after_fork)


def is_main_thread() -> bool:
    """Return whether this is the thread that can handle signals."""
    return threading.current_thread() is threading.main_thread()


def is_sigterm_unhandled() -> bool:
    """Return whether the program has no SIGTERM handler of its own.

    The SDK must not replace such a handler: a server such as uvicorn would then never shut down.
    """
    return signal.getsignal(signal.SIGTERM) in (signal.SIG_DFL, _sigterm, _flush_and_die)


def has_stoppable_workers() -> bool:
    """Return whether a queue or consumer of this process is in a ``run`` call that stops on SIGTERM."""
    return bool(_sigterm.stops)


@contextmanager
def stopped_by_sigterm(stop: Callable[[float | None], None]) -> Iterator[None]:
    """In the block, call ``stop(None)`` at the first SIGTERM, and ``stop(0)`` at the second. Raises ConfigError."""
    if not is_main_thread():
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
