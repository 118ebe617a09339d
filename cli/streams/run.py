"""`ottla streams run`: one worker in this process, or several in processes of their own."""

import asyncio
import importlib.util
import logging
import os
import signal
import sys
import threading
from pathlib import Path

from ottla.client.cluster.worker_port import TlsOptions
from ottla.client.errors import OttlaError
from ottla.client.runtime.stopping import EXIT_CODE, GRACE_S, Stop, finishing_at_sigterm
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint
from ottla.common.system import signal_at_parent_exit, watch_parent
from ottla.streams import App
from ottla.streams.app import is_loading
from ottla.streams.runtime.http_server import parse_address
from ottla.streams.runtime.worker import ApplicationWorker

from ..sdk import advised, announcing_stop, run_async

# --- loading the application from a user's Python file ----------------------------------------------------------------


class ProgramFailed(OttlaError):
    """The user's file raised an error while it was loaded."""

    code = "OTTLA-PROGRAM-FAILED"


def load_app(program: str) -> App:
    """Return the application in ``FILE`` or ``FILE:NAME``. Raises NotFound, UsageProblem and ProgramFailed."""
    file, _, chosen = program.partition(":")
    path = Path(file)
    if path.is_dir():
        raise UsageProblem(f"{file} is a directory.", hint="Name the Python file of the application.")
    if not path.is_file():
        raise NotFound(f"there is no file {file}.")
    name = path.stem if path.stem not in sys.modules else f"{path.stem} (program)"  # json.py must not replace json
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise UsageProblem(f"{file} is not a Python file.", hint="Its name must end in .py.")
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    sys.path.insert(0, str(path.parent.resolve()))  # it may import modules from its directory
    loading = is_loading.set(True)
    try:
        spec.loader.exec_module(module)
    except OttlaError as error:
        error.args = (f"{file}{_line_in(error, spec.origin)}: {error.args[0]}", *error.args[1:])
        raise
    except Exception as error:
        location = _line_in(error, spec.origin)
        raise ProgramFailed(f"{file}{location} raised {type(error).__name__}: {error}") from error
    finally:
        is_loading.reset(loading)
    found = {each: value for each, value in vars(module).items() if isinstance(value, App)}
    if chosen:
        if chosen not in found:
            raise NotFound(f"{file} has no App with the name {chosen}.")
        return found[chosen]
    if len({id(app) for app in found.values()}) != 1:
        raise UsageProblem(
            f"{file} has {len(found) or 'no'} applications.",
            hint=f"Choose one: {file}:{min(found)}" if found else 'Create one: app = App("name")',
        )
    return next(iter(found.values()))


def _line_in(error: Exception, path: str | None) -> str:
    if isinstance(error, SyntaxError) and error.lineno is not None and error.filename == path:
        return f":{error.lineno}"
    trace, line = error.__traceback__, None
    while trace is not None:
        if trace.tb_frame.f_code.co_filename == path:
            line = trace.tb_lineno
        trace = trace.tb_next
    return "" if line is None else f":{line}"


# --- running workers --------------------------------------------------------------------------------------------------

OFF = "off"
PAUSE_S = 1.0
"""The pause before a killed worker starts again."""
PARENT = "_OTTLA_STREAMS_PARENT"
"""The environment variable in which a worker gets the id of the process that has started it."""


def run(
    program: str,
    workers: int,
    http: str | None,
    data: str,
    servers: str,
    tls: TlsOptions | None = None,
    *,
    insecure: bool = False,
) -> int:
    """Run the application until a signal ends it, or a worker fails. Returns the exit code."""
    if parent := os.environ.pop(PARENT, ""):
        watch_parent(int(parent), signal.SIGTERM)
    app = load_app(program)
    if http not in (None, OFF):
        parse_address(http)
    if workers > 1:
        return run_async(announcing_stop(_run_processes(program, workers, http, data, servers, tls, insecure=insecure)))
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    logging.getLogger("ottla.client").setLevel(logging.WARNING)
    with advised(servers):
        worker = ApplicationWorker(app, servers, None if http == OFF else http or "", data, tls=tls, insecure=insecure)
        return run_async(announcing_stop(_run_worker(worker)))


async def _run_worker(worker: ApplicationWorker) -> int:
    """Run a worker until SIGTERM, at which it commits the work that has begun. Returns the exit code."""
    stop = Stop(GRACE_S)
    if is_main := threading.current_thread() is threading.main_thread():
        asyncio.get_running_loop().remove_signal_handler(signal.SIGTERM)  # which would cancel everything
    with finishing_at_sigterm(is_main, stop.request, GRACE_S):
        await worker.run_until(stop)
    return EXIT_CODE


async def _run_processes(
    program: str, workers: int, http: str | None, data: str, servers: str, tls: TlsOptions | None, *, insecure: bool
) -> int:
    """Run each worker in a process. If one ends by itself, stop the others and return its exit code."""
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", program, "--servers", servers, "--data", data]
    command += ["--insecure"] if insecure else []
    if tls is not None:
        given = {"--tls-cert": tls.cert, "--tls-key": tls.key, "--tls-names": ",".join(tls.names)}
        command += [f"{flag}={value}" for flag, value in given.items() if value]
    running = [
        asyncio.create_task(_keep_running(number + 1, [*command, *http_of(number, http)])) for number in range(workers)
    ]
    try:
        done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        first = done.pop()
        eprint(f"Worker {running.index(first) + 1} has ended, so the others stop.")
        return first.result()
    finally:
        for worker in running:
            worker.cancel()
        await asyncio.wait(running)


async def _keep_running(number: int, command: list[str]) -> int:
    """Run a worker, and start it again if a signal kills it. Returns its exit code."""
    while True:
        process = await asyncio.create_subprocess_exec(
            *command, env={**os.environ, PARENT: str(os.getpid())}, start_new_session=True, preexec_fn=_end_with_parent
        )
        try:
            code = await process.wait()
        except asyncio.CancelledError:
            process.send_signal(signal.SIGTERM)
            await process.wait()
            raise
        if code >= 0:
            return code
        eprint(f"Worker {number} was killed by {signal.Signals(-code).name}, and starts again.")
        await asyncio.sleep(PAUSE_S)


def _end_with_parent() -> None:
    signal_at_parent_exit(signal.SIGTERM)


def http_of(number: int, http: str | None) -> list[str]:
    """Return the ``--http`` option of a worker: the given port plus the worker's number."""
    if http in (None, OFF):
        return [] if http is None else ["--http", OFF]
    host, _, port = http.rpartition(":")
    return ["--http", f"{host}:{int(port) and int(port) + number}"]
