"""Starts nodes as forks of one process that has loaded their code. Loading it takes most of a node's start.

The tests' process begins this one with the first node, and it ends with the tests. Each request has the arguments,
directory and environment of a node, and two files: its log and a pipe, which gets its process id and its exit code.
"""

import asyncio
import atexit
import ctypes
import gc
import json
import os
import select
import selectors
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO

REQUEST_BYTES_MAX = 1 << 17
SYS_PIDFD_OPEN = 434


class Fork:
    """A node's process, with the methods of asyncio's ``Process`` that tests use."""

    def __init__(self, pid: int, pipe: int) -> None:
        self.pid = pid
        self._pipe = pipe
        self._code: int | None = None

    @property
    def returncode(self) -> int | None:
        if self._code is None and _is_readable(self._pipe):
            self._code = int(os.read(self._pipe, 20) or -signal.SIGKILL)
            os.close(self._pipe)
        return self._code

    async def wait(self) -> int:
        while (code := self.returncode) is None:
            loop, ended, pipe = asyncio.get_running_loop(), asyncio.Event(), os.dup(self._pipe)
            loop.add_reader(pipe, ended.set)
            try:
                await ended.wait()
            finally:
                loop.remove_reader(pipe)
                os.close(pipe)
        return code

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _is_readable(file: int) -> bool:
    poll = select.poll()
    poll.register(file, select.POLLIN)
    return bool(poll.poll(0))


def pidfd_open(pid: int) -> int:
    """Return a descriptor that is readable once the process has ended. Conda's Python lacks ``os.pidfd_open``."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, (SYS_PIDFD_OPEN, pid, 0)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return int(descriptor)


def fork(arguments: Sequence[str], directory: Path, environment: Mapping[str, str], log: IO[bytes]) -> Fork:
    """Start a node. This blocks until its process exists."""
    reading, writing = os.pipe()
    request = json.dumps([*map(str, arguments)]), str(directory), json.dumps(dict(environment))
    try:
        socket.send_fds(_requests(), ["\0".join(request).encode()], [log.fileno(), writing])
    finally:
        os.close(writing)
    return Fork(int(os.read(reading, 20)), reading)


@cache
def _requests() -> socket.socket:
    """Begin the process that forks, and return the way to it."""
    ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [sys.executable, "-m", "tests.processes.nursery", str(its.fileno())]
    root = Path(__file__).parents[2]
    process = subprocess.Popen(command, pass_fds=[its.fileno()], cwd=root, stdin=subprocess.DEVNULL)
    its.close()
    atexit.register(process.wait)
    atexit.register(ours.close)  # runs first, and ends the process
    return ours


def _next_node(requests: socket.socket) -> list[str] | None:
    """Fork for each request, and return its arguments in the new process. Return None here when the tests end."""
    with selectors.DefaultSelector() as waiting:
        waiting.register(requests, selectors.EVENT_READ)
        while True:
            for key, _ in waiting.select():
                if key.data is not None:
                    pid, pipe = key.data
                    waiting.unregister(key.fileobj)
                    os.close(key.fd)
                    os.write(pipe, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                    os.close(pipe)
                    continue
                request, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 2)
                if not request:
                    return None
                log, pipe = files
                if (pid := os.fork()) == 0:
                    return _become(request, log)
                os.close(log)
                os.write(pipe, b"%d" % pid)
                waiting.register(pidfd_open(pid), selectors.EVENT_READ, (pid, pipe))


def _become(request: bytes, log: int) -> list[str]:
    """Take on the directory, environment and log of a node. Return its arguments."""
    arguments, directory, environment = request.decode().split("\0")
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(json.loads(environment))
    os.dup2(log, 1)
    os.dup2(log, 2)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    return list(json.loads(arguments))


def _main() -> None:
    import ottla.cli.main as program
    from ottla.cli.app import make_app

    import_module("ottla.broker.main")
    if os.environ.get("TESTS_DELAY_METADATA"):
        import_module("tests.helpers.delayed_metadata").install()
    make_app()
    gc.freeze()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # for nodes, the tests decide about Ctrl-C
    arguments = _next_node(socket.socket(fileno=int(sys.argv[1])))
    if arguments is not None:
        sys.modules["__main__"] = program  # processes that the node starts load the same module as usual
        program.main(arguments)


if __name__ == "__main__":
    _main()
