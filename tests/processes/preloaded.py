"""The process that nursery.py forks. It loads the code of nodes and commands, and ends with the tests.

Each request has the command line, directory and environment of a process, and its three standard streams.
"""

import atexit
import gc
import json
import os
import pkgutil
import resource
import runpy
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

REQUEST_BYTES_MAX = 1 << 18
PACKAGES = ("ottla.backup", "ottla.broker", "ottla.cli", "ottla.connect.workers")
MODULES = ("ottla.client.sync", "ottla.streams", "kio.index", "kio.serial", "uvloop")
LEFT_OUT = ("ottla.cli.main", "ottla.cli.demo", "ottla.cli.sql.")
"""Programs, and the libraries of tables, which start threads."""


def main(descriptor: int) -> None:
    """Serve the requests. In each new process, run its command."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the tests decide about Ctrl-C
    _load()
    with socket.socket(fileno=descriptor) as requests:
        request = _next_process(requests)
    if request is None:
        os._exit(0)
    try:
        _run(request["program"], request["arguments"], request["directory"])
    except SystemExit as ended:
        if isinstance(ended.code, int):
            _exit(ended.code)
        raise


def _load() -> None:
    gc.disable()
    for name in _modules():
        import_module(name)
    import_module("ottla.cli.app").make_app()
    if os.environ.get("TESTS_DELAY_METADATA"):
        import_module("tests.helpers.delayed_metadata").install()
    assert threading.active_count() == 1, "a fork would lack the other threads"
    sys.path[:] = [entry for entry in sys.path if entry]  # without the root of the clone
    gc.freeze()  # the collector would write to, and so copy, all shared memory
    gc.enable()


def _modules() -> Iterator[str]:
    yield from MODULES
    for package in PACKAGES:
        found = pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
        yield from (each.name for each in found if not each.name.startswith(LEFT_OUT))


def _next_process(requests: socket.socket) -> dict[str, Any] | None:
    """Fork for each request, and return it in the new process. Return None in this one when the tests end."""
    tests = os.getppid()
    requests.send(b"ready")
    while True:
        message, streams, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not message:
            return None
        reading, writing = os.pipe()
        if (parent := os.fork()) == 0:
            if os.fork():
                os._exit(0)
            request = json.loads(message)
            _become(request, streams)
            _inherit_from(tests)
            os.write(writing, b"%d" % os.getpid())
            _close(reading, writing, *streams)
            return request
        _close(writing, *streams)
        os.waitpid(parent, 0)
        requests.send(os.read(reading, 20))
        os.close(reading)


def _close(*descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def _become(request: dict[str, Any], streams: list[int]) -> None:
    """Do what ``Popen`` does before it executes a program, and what Python does with the streams at its start."""
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    if request["is_new_session"]:
        os.setsid()
    text = {"encoding": sys.stdin.encoding, "errors": sys.stdin.errors, "newline": "\n"}
    sys.stdin = sys.__stdin__ = os.fdopen(0, closefd=False, **text)  # the old one has noted whether it can seek
    sys.stdin.buffer.raw.name = "<stdin>"
    sys.stdout.reconfigure(line_buffering=os.isatty(1))


def _inherit_from(parent: int) -> None:
    """Take on the present umask, limits and ignored signals of the tests' process."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{parent}/status").read_text().splitlines())
    os.umask(int(status["Umask"], 8))
    for limit in (resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE, resource.RLIMIT_AS):
        resource.setrlimit(limit, resource.prlimit(parent, limit))
    for number, default in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
        signal.signal(number, signal.SIG_IGN if int(status["SigIgn"], 16) >> (number - 1) & 1 else default)


def _run(program: list[str], arguments: list[str], directory: str) -> None:
    file = find_spec(program[-1]).origin if "-m" in program else program[0]
    sys.argv[:], sys.orig_argv[:] = [file, *arguments], [*program, *arguments]
    connection = import_module("ottla.client.cluster.connection")
    connection.PROGRAM = connection.program(sys.argv)  # the client's name, which is otherwise set by the import
    if "-m" not in program:
        sys.path.insert(0, os.path.dirname(program[0]))
        runpy.run_path(program[0], run_name="__main__")
    else:
        sys.path[:0] = [] if "-P" in program else [directory]
        runpy._run_module_as_main(program[-1])  # as ``python -m`` does


def _exit(code: int) -> None:
    """End as Python does, but keep the modules. Freeing them would copy all shared memory, and double the time."""
    threading._shutdown()
    atexit._run_exitfuncs()
    gc.collect()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)
