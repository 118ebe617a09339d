"""The default handling of SIGTERM in ``Queue.run``, when ``stop_on_sigterm`` is None.

Without a handler, the signal would end the process in the middle of its jobs. This module's handler stops the workers
first, and ``run`` returns. But the program may not expect that: it may call ``run`` in a loop, or have other tasks or
threads that never end. So two mechanisms make sure that the process still ends:

* A later ``run`` raises SystemExit, once the other workers have finished.
* A thread ends the process EXIT_S after the last worker has finished, or if a ``run`` overstays its grace period, as
  it does while a handler blocks the event loop.
"""

import asyncio
import logging
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

from ..runtime.native_threads import start_thread
from ..runtime.signals import has_stoppable_workers, is_sigterm_unhandled, stopped_by_sigterm
from .runner import CANCEL_S

log = logging.getLogger("ottla.client")

EXIT_S = 5.0
"""How long a program has to close its clients. With the default grace period, that is within Kubernetes' 30 s."""
CHECK_S = 0.05
EXIT_CODE = 128 + signal.SIGTERM


class _Termination:
    """Ends the process after SIGTERM, once its workers have finished or overstayed their grace period."""

    def __init__(self) -> None:
        self._pid: int | None = None  # a forked process has not got the signal
        self.deadlines_s: dict[object, float] = {}  # of the calls of ``run`` that have not returned

    @property
    def has_begun(self) -> bool:
        return self._pid == os.getpid()

    def begin(self) -> None:
        if not self.has_begun:
            self._pid = os.getpid()
            start_thread(self._enforce, "ottla-sigterm")

    def _enforce(self) -> None:
        exit_s = time.monotonic() + EXIT_S
        while time.monotonic() < min([exit_s, *self.deadlines_s.copy().values()]):
            time.sleep(CHECK_S)
            if has_stoppable_workers():
                exit_s = time.monotonic() + EXIT_S
        log.warning("SIGTERM ends the program. To end it yourself, pass stop_on_sigterm=True to Queue.run.")
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.raise_signal(signal.SIGTERM)
        os._exit(EXIT_CODE)  # only the main thread can remove a handler, and process 1 ignores the signal


_termination = _Termination()


def _is_terminating(wanted: bool | None) -> bool:
    """Return whether SIGTERM forbids a new ``Queue.run``. ``wanted`` is that call's ``stop_on_sigterm``."""
    return wanted is None and _termination.has_begun and is_sigterm_unhandled()


async def let_others_finish(wanted: bool | None) -> None:
    """After SIGTERM, wait for the running workers, so that a new ``run``'s SystemExit does not cancel their jobs."""
    while _is_terminating(wanted) and has_stoppable_workers():  # noqa: ASYNC110
        await asyncio.sleep(CHECK_S)


@contextmanager
def finishing_at_sigterm(wanted: bool | None, stop: Callable[[float | None], None], grace_s: float) -> Iterator[None]:
    """Make SIGTERM call ``stop`` during the block, if ``wanted``, which is ``stop_on_sigterm`` of ``Queue.run``.

    With None, this applies only if the program has no SIGTERM handler, and the signal then also ends the process.
    """
    if _is_terminating(wanted):
        raise SystemExit(EXIT_CODE)
    if wanted is not None or not is_sigterm_unhandled():
        with stopped_by_sigterm(stop) if wanted else nullcontext():
            yield
        return

    def on_signal(seconds: float | None) -> None:
        stop(seconds)
        left_s = grace_s if seconds is None else seconds
        _termination.deadlines_s[on_signal] = time.monotonic() + left_s + CANCEL_S + EXIT_S
        _termination.begin()

    try:
        with stopped_by_sigterm(on_signal):
            yield
    finally:
        _termination.deadlines_s.pop(on_signal, None)
