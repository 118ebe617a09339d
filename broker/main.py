"""Runs one node in this process until a signal stops it. This is the body of `ottla start`."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from typing import Any

import structlog

from ottla.common import compiled
from ottla.common.errors import OttlaError
from ottla.common.tasks import cancel_and_wait

from .metrics.logs import configure_logs, set_log_level
from .node import Node
from .resources.file_budget import raise_file_limit
from .resources.process_memory import GcFreezer, keep_freed_memory, return_freed_memory
from .server.installation import InstallationWatch
from .server.startup import DISK_ERRORS, NodeStopped, RestartRequired, disk_refused
from .settings import Settings

log = structlog.get_logger(__name__)

EXIT_DONE, EXIT_FAILED = 0, 1


def run_node(
    settings: Settings, *, version: str, announce: Callable[[Node], None] | None = None, lifeline: int | None = None
) -> int:
    """Run a node and return the exit code.

    SIGTERM, SIGINT or SIGHUP drains and stops the node; a second SIGTERM or SIGINT ends the process at once. If the
    settings name a certificate and there is no terminal, SIGHUP reloads the certificate instead. ``announce`` is called
    when the node is ready. ``lifeline`` is the reading end of a pipe: the node also stops when its other end is closed.
    Raises OttlaError if the node cannot start, or must stop by itself.
    """
    configure_logs(settings.log_level)
    collections = GcFreezer()
    collections.start()
    keep_freed_memory()
    main = _run(settings, version, announce, lifeline, collections)
    try:
        import uvloop
    except ImportError:
        return asyncio.run(main)
    return uvloop.run(main)


async def _run(
    settings: Settings,
    version: str,
    announce: Callable[[Node], None] | None,
    lifeline: int | None,
    collections: GcFreezer,
) -> int:
    files_max = raise_file_limit()
    installation = InstallationWatch()
    stop_signal = _SignalledStop()
    if lifeline is not None:
        stop_signal.follow_pipe(lifeline)
    while True:
        node = Node(
            settings,
            version=version,
            why_interpreted=compiled.WHY_INTERPRETED,
            installation=installation,
            report=_print_status,
            set_log_level=set_log_level,
            files_max=files_max,
        )
        returning = asyncio.create_task(return_freed_memory(node.budgets.memory, collections.collect_all))
        stop_signal.follow(_reader_of_certificates(node))
        try:
            return await _live(node, stop_signal, announce)
        except RestartRequired as reason:
            if stop_signal.first.done():
                return EXIT_DONE
            _print_status(f"{reason.code}: {reason}. This node starts again.")
        finally:
            returning.cancel()


async def _live(node: Node, stop_signal: "_SignalledStop", announce: Callable[[Node], None] | None) -> int:
    starting = asyncio.create_task(node.start())
    try:
        await _first_of(starting, stop_signal.first, node.failed)
        if starting.done():
            await starting
            _log_data_path()
            if announce is not None:
                announce(node)
            await _first_of(stop_signal.first, node.failed)
    except Exception as error:
        await node.stop(drain=False)
        if isinstance(error, OSError) and error.errno in DISK_ERRORS:
            raise disk_refused(node.path, error) from error
        raise
    await cancel_and_wait(starting)
    await node.stop()
    if node.failed.done():
        failure = node.failed.result()
        raise failure if isinstance(failure, OttlaError) else NodeStopped(f"{type(failure).__name__}: {failure}")
    return EXIT_DONE


async def _first_of(*futures: asyncio.Future[Any]) -> None:
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)


def _log_data_path() -> None:
    if (reason := compiled.WHY_INTERPRETED) is None:
        log.info("node.data_path", form="compiled")
    else:
        log.info("node.data_path", form="interpreted", reason=reason, remedy=compiled.remedy_for(reason))


def _print_status(line: str) -> None:
    with contextlib.suppress(OSError):
        print(line, file=sys.stderr, flush=True)


def _reader_of_certificates(node: Node) -> Callable[[], None] | None:
    """Return the function with which SIGHUP reloads the certificate, or None if SIGHUP stops the node."""
    if node.certificates is None or not reads_certificates_at_hangup(node.settings):
        return None
    return node.certificates.request_reload


def reads_certificates_at_hangup(settings: Settings) -> bool:
    """Return whether SIGHUP lets a node read its certificate again, instead of stopping it."""
    return settings.tls_cert is not None and not _has_terminal()


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal, whose closing would send SIGHUP."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


class _SignalledStop:
    """Resolves ``first`` at the first SIGTERM, SIGINT or SIGHUP. A second SIGTERM or SIGINT ends the process at once.

    SIGHUP means that the terminal was closed. It may come twice, and is ignored under nohup.
    """

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.first: asyncio.Future[None] = loop.create_future()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._signalled)
        self._ignores_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN

    def follow(self, read_again: Callable[[], None] | None) -> None:
        """Make SIGHUP call ``read_again``, which reloads the certificate. If that is None, SIGHUP stops the node."""
        if not self._ignores_hangup:
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, read_again or self._hung_up)

    def follow_pipe(self, pipe: int) -> None:
        """Treat the closing of this pipe's other end as a request to stop."""
        loop = asyncio.get_running_loop()

        def closed() -> None:
            loop.remove_reader(pipe)
            self._hung_up()

        loop.add_reader(pipe, closed)

    def _signalled(self) -> None:
        if self.first.done():
            os._exit(EXIT_FAILED)
        self.first.set_result(None)

    def _hung_up(self) -> None:
        if not self.first.done():
            self.first.set_result(None)
