"""Starts ``ottla`` as a fork of a process that has loaded its code, because imports take most of a command's time.

After ``install``, this applies to whatever a test starts with ``subprocess`` or asyncio as ``python -m ottla.cli.main``
or as the script ``ottla``. The fork becomes a child of the tests' process, so waiting and signals work as usual.

The real executable starts in a test that is marked ``real_executable``, and wherever a fork would differ: with other
options of Python or of ``Popen``, with other values of STARTUP_VARIABLES, or as a child of another program.
"""

import atexit
import ctypes
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

STARTUP_VARIABLES = ("PYTHON", "LD_", "LANG", "LC_", "TZ", "MALLOC", "SSL_", "COV", "OTTLA_INTERPRETED")
"""Prefixes of the variables that a process reads before or while it loads the code."""
PROGRAMS = (
    (sys.executable, "-m", "ottla.cli.main"),
    (sys.executable, "-P", "-m", "ottla.cli.main"),
    (str(Path(sys.executable).with_name("ottla")),),
)
PLAIN_OPTIONS = {"executable": None, "preexec_fn": None, "close_fds": True, "pass_fds": (), "shell": False}
PLAIN_OPTIONS |= {"gid": None, "gids": None, "uid": None, "umask": -1, "process_group": -1}
PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
PR_SET_CHILD_SUBREAPER = 36
SYS_PIDFD_OPEN = 434

is_enabled = False
_execute_child = subprocess.Popen._execute_child
_signature = inspect.signature(_execute_child)
_libc = ctypes.CDLL(None, use_errno=True)
_lock = threading.Lock()
_owner = os.getpid()
_environment: dict[str, str] = {}  # of the preloaded process


def _startup_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(STARTUP_VARIABLES)}


def install() -> None:
    """Fork the commands that this process starts from now on, while ``is_enabled`` is true."""
    global is_enabled
    _environment.update(os.environ)
    subprocess.Popen._execute_child, is_enabled = _start, True


def _start(process: Any, *arguments: Any) -> None:
    """Replace the method of ``Popen`` that creates the process."""
    options = _signature.bind(process, *arguments).arguments
    if (request := _request_for(options)) is None:
        return _execute_child(process, *arguments)
    ends = options["p2cread"], options["c2pwrite"], options["errwrite"]
    process.pid = _fork(request, [number if end == -1 else end for number, end in enumerate(ends)])
    process._child_created = True
    process._close_pipe_fds(*map(options.get, PIPE_ENDS))
    return None


def _request_for(options: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return what preloaded.py needs to know, or None if a fork cannot replace this process."""
    is_plain = all(options[name] == value for name, value in PLAIN_OPTIONS.items())
    if not (is_enabled and is_plain and os.getpid() == _owner and isinstance(options["args"], list | tuple)):
        return None
    words = tuple(map(os.fsdecode, options["args"]))
    program = next((each for each in PROGRAMS if words[: len(each)] == each), None)
    given = os.environ if options["env"] is None else options["env"]
    environment = {os.fsdecode(name): os.fsdecode(value) for name, value in given.items()}
    if program is None or _startup_variables(environment) != _startup_variables(_environment):
        return None
    return {
        "program": program,
        "arguments": words[len(program) :],
        "directory": os.path.abspath(os.fsdecode(options["cwd"] or ".")),
        "environment": environment,
        "is_new_session": options["start_new_session"],
    }


def _fork(request: Mapping[str, Any], streams: list[int]) -> int:
    """Return the id of the new process. Its parent ends at once, and this process adopts it as a subreaper."""
    os.stat(request["directory"])  # raises the error that Popen would
    with _lock:
        server = _server()
        _libc.prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
        try:
            socket.send_fds(server, [json.dumps(request).encode()], streams)
            return int(server.recv(20))
        finally:
            _libc.prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))  # other orphans would remain as zombies


@cache
def _server() -> socket.socket:
    """Start the process that forks, and wait until it has loaded the code."""
    ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [sys.executable, "-c", f"from {__package__}.preloaded import main; main({its.fileno()})"]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    with its:
        root = Path(__file__).parents[2]
        process = subprocess.Popen(command, pass_fds=[its.fileno()], cwd=root, env=_environment, **streams)
    atexit.register(process.wait)
    atexit.register(ours.close)  # runs first, and ends the process
    assert ours.recv(20), "the code cannot be loaded; the standard error has the cause"
    return ours


def pidfd_open(pid: int) -> int:
    """Return a descriptor that is readable once the process has ended. Conda's Python lacks ``os.pidfd_open``."""
    descriptor = _libc.syscall(*map(ctypes.c_long, (SYS_PIDFD_OPEN, pid, 0)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return int(descriptor)
