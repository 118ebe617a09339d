"""`ottla streams run`: one worker in this process, or several in processes of their own."""

import asyncio
import ctypes
import logging
import signal
import sys

from ottla.client.cluster.worker_port import TlsOptions
from ottla.streams.http_port import parse_address
from ottla.streams.worker import ApplicationWorker

from ..output import talk
from ..problems import EXIT_DONE
from ..sdk import advised, run_async
from .program import load_app

OFF = "off"
PAUSE_S = 1.0
"""The pause before a killed worker starts again."""
PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None)


def run(program: str, workers: int, http: str | None, data: str, servers: str, tls: TlsOptions | None = None) -> int:
    """Run the application until a signal ends it, or a worker fails. Returns the exit code."""
    app = load_app(program)
    if http not in (None, OFF):
        parse_address(http)
    if workers > 1:
        return run_async(_run_processes(program, workers, http, data, servers, tls))
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    logging.getLogger("ottla.client").setLevel(logging.WARNING)
    with advised(servers):
        run_async(ApplicationWorker(app, servers, None if http == OFF else http or "", data, tls=tls).run())
    return EXIT_DONE


async def _run_processes(
    program: str, workers: int, http: str | None, data: str, servers: str, tls: TlsOptions | None
) -> int:
    """Run each worker in a process. If one ends by itself, stop the others and return its exit code."""
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", program, "--servers", servers, "--data", data]
    if tls is not None:
        given = {"--tls-cert": tls.cert, "--tls-key": tls.key, "--tls-names": ",".join(tls.names)}
        command += [f"{flag}={value}" for flag, value in given.items() if value]
    running = [
        asyncio.create_task(_keep_running(number + 1, [*command, *http_of(number, http)])) for number in range(workers)
    ]
    try:
        done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        first = done.pop()
        talk(f"Worker {running.index(first) + 1} has ended, so the others stop.")
        return first.result()
    finally:
        for worker in running:
            worker.cancel()
        await asyncio.wait(running)


async def _keep_running(number: int, command: list[str]) -> int:
    """Run a worker, and start it again if a signal kills it. Returns its exit code."""
    while True:
        process = await asyncio.create_subprocess_exec(*command, start_new_session=True, preexec_fn=_end_with_parent)
        try:
            code = await process.wait()
        except asyncio.CancelledError:
            process.send_signal(signal.SIGTERM)
            await process.wait()
            raise
        if code >= 0:
            return code
        talk(f"Worker {number} was killed by {signal.Signals(-code).name}, and starts again.")
        await asyncio.sleep(PAUSE_S)


def _end_with_parent() -> None:
    """Let the kernel stop this new process when its parent dies, even if that is killed."""
    _LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)


def http_of(number: int, http: str | None) -> list[str]:
    """Return the option for the port of a worker: the given one, or that many further."""
    if http in (None, OFF):
        return [] if http is None else ["--http", OFF]
    host, _, port = http.rpartition(":")
    return ["--http", f"{host}:{int(port) and int(port) + number}"]
