"""Makes each Python process that has this directory in its PYTHONPATH look like one on a system other than Linux.

With TESTS_LIKE_WINDOWS set, it also lacks what only POSIX systems have.
"""

import ctypes
import errno
import os
import select
import socket
import sys

MISSING = {
    os: "fdatasync posix_fadvise posix_fallocate pidfd_open memfd_create sendfile RWF_NOWAIT sched_setscheduler "
    "sched_getaffinity eventfd splice",
    socket: "MSG_MORE TCP_INFO TCP_CORK",
    select: "epoll",
}
MISSING_ON_WINDOWS = {
    os: "uname fork register_at_fork pread preadv pwrite pwritev killpg statvfs O_CLOEXEC O_DIRECTORY",
    socket: "MSG_DONTWAIT",
}
LINUX_FUNCTIONS = {"prctl", "mallopt", "malloc_trim"}
if hasattr(os, "process_cpu_count"):
    os.process_cpu_count = os.cpu_count  # as Python 3.13 defines it without sched_getaffinity


def remove(missing):
    for module, names in missing.items():
        for name in names.split():
            vars(module).pop(name, None)


def refuse_proc(path):
    if isinstance(path, str | os.PathLike) and f"{os.fspath(path)}/".startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)


def without_proc(function):
    def call(path, *arguments, **options):
        refuse_proc(path)
        return function(path, *arguments, **options)

    return call


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_proc(arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in LINUX_FUNCTIONS:
        raise AttributeError(arguments[1])
    elif event == "ctypes.dlopen" and arguments[0] is None and IS_WINDOWS:
        raise TypeError("LoadLibrary() argument 1 must be str, not None")


IS_WINDOWS = "TESTS_LIKE_WINDOWS" in os.environ
other = os.uname_result(("Other", *os.uname()[1:]))
os.uname = lambda: other
os.stat, os.readlink = without_proc(os.stat), without_proc(os.readlink)
remove(MISSING)
if IS_WINDOWS:
    import asyncio  # noqa: F401  on Linux, it needs fork to be imported

    remove(MISSING_ON_WINDOWS)
    sys.modules.update(dict.fromkeys(("fcntl", "resource", "uvloop", "pwd", "grp", "termios")))
assert ctypes.pythonapi  # it was loaded before the hook
sys.addaudithook(audit)
