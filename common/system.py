"""Wrappers for platform-specific system calls, with Linux implementations and, where possible, portable fallbacks.

No other module uses calls that only Linux has, or reads /proc. This module can be imported everywhere, also on Windows,
where only the SDK runs. The fallbacks need a POSIX system, and some of them run ``ps``, ``lsof`` or ``ifconfig``.
"""

import ctypes
import errno
import ipaddress
import mmap
import os
import re
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from glob import glob
from pathlib import Path
from typing import Any, NamedTuple

try:
    import fcntl
except ImportError:  # Windows
    fcntl = None  # type: ignore[assignment]

IS_LINUX = hasattr(os, "uname") and os.uname().sysname == "Linux"
PROC = Path("/proc")


def _c_function(name: str, library: type[ctypes.CDLL] = ctypes.CDLL) -> Any:
    try:
        return library(None)[name]
    except OSError, AttributeError, TypeError:  # Windows raises the last one
        return None


def _output(*command: str) -> str:
    """Run a system program in the C locale and UTC, and return its standard output. Raises OSError."""
    path = os.pathsep.join([os.defpath, "/usr/sbin", "/sbin", os.environ.get("PATH", "")]).rstrip(os.pathsep)
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env={"PATH": path, "LC_ALL": "C", "TZ": "UTC"},
        start_new_session=True,  # Ctrl-C must not cut the output short
        check=False,
    ).stdout.decode(errors="replace")


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""


# --- Files ------------------------------------------------------------------------------------------------------------

ADVICE_BYTES = 512 << 10
"""Linux starts only a limited read for each POSIX_FADV_WILLNEED. Bytes that it leaves out are read on demand."""
PATH_BYTES_MAX = 1024
_FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
_GET_PATH: int | None = getattr(fcntl, "F_GETPATH", None)


def sync_file(descriptor: int) -> None:
    """Make a file or a directory durable. On macOS, fsync alone leaves the data in the cache of the drive."""
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
        except OSError as error:
            # Only a file system without this call gets an fsync. After an I/O error, that could report success.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)


def sync_path(path: Path) -> None:
    """Make a file, or the names in a directory, durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and the size of a file durable."""
    if IS_LINUX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def drop_cached(descriptor: int) -> None:
    """Ask Linux to remove a file's clean pages from the page cache."""
    if IS_LINUX:
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def stop_read_ahead(descriptor: int) -> None:
    """Ask Linux not to read ahead in this file."""
    if IS_LINUX:
        with suppress(OSError):
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)


def load_without_copy(descriptor: int, position: int, end: int) -> int:
    """Load a file's range into the page cache without copying it to user space. Returns the position reached."""
    if IS_LINUX:
        with suppress(OSError), open(os.devnull, "wb", buffering=0) as sink:
            for start in range(position, end, ADVICE_BYTES):
                os.posix_fadvise(descriptor, start, min(ADVICE_BYTES, end - start), os.POSIX_FADV_WILLNEED)
            while position < end and (sent := os.sendfile(sink.fileno(), descriptor, position, end - position)):
                position += sent
    return position


# mincore starts no I/O, and does not count pages whose read is still in progress, as cachestat does.
# PyDLL keeps the GIL: the calls take microseconds.
_mmap, _mincore, _munmap = (_c_function(name, ctypes.PyDLL) for name in ("mmap", "mincore", "munmap"))
_HAS_MINCORE = None not in (_mmap, _mincore, _munmap)
if _HAS_MINCORE:
    _mmap.restype = ctypes.c_ssize_t
    _mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64)
    _mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)
    _munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
_LOWEST_BIT = bytes(value & 1 for value in range(256))


def is_resident(descriptor: int, position: int, size: int) -> bool:
    """Return whether all these bytes of a file are in the page cache. False if the system does not report it."""
    if not _HAS_MINCORE:
        return False
    start = position - position % mmap.PAGESIZE
    length = position + size - start
    address = _mmap(None, length, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, start)
    if address == -1:
        return False
    pages = ctypes.create_string_buffer(-(-length // mmap.PAGESIZE))
    has_failed = _mincore(address, length, pages)
    _munmap(address, length)
    return not has_failed and 0 not in pages.raw.translate(_LOWEST_BIT)


def path_of(descriptor: int) -> str:
    """Return the path of an open file, or an empty text if the system does not report it."""
    with suppress(OSError):
        if IS_LINUX:
            return os.readlink(f"/proc/self/fd/{descriptor}")
        if _GET_PATH is not None:
            return os.fsdecode(fcntl.fcntl(descriptor, _GET_PATH, bytes(PATH_BYTES_MAX)).partition(b"\0")[0])
    return ""


def is_open_for_writing(path: str) -> bool:
    """Return whether any process that this user can inspect has the file open for writing."""
    if not IS_LINUX:
        with suppress(OSError):
            return not {"aw", "au"}.isdisjoint(_output("lsof", "-Fa", "--", path).splitlines())
        return False
    for link in glob("/proc/[0-9]*/fd/*"):
        with suppress(OSError):
            if os.readlink(link) == path and os.lstat(link).st_mode & 0o200:
                return True
    return False


@contextmanager
def secret_file(text: str) -> Iterator[str]:
    """Write ``text`` to a private temporary file, in memory where possible, and yield the file's path."""
    if IS_LINUX and hasattr(os, "memfd_create"):  # a Python that was built for an old glibc lacks it, as conda's does
        with open(os.memfd_create("secret"), "w") as file:
            file.write(text)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        import tempfile  # late, since it loads bz2 and lzma

        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "secret")
            path.touch(0o600)
            path.write_text(text)
            yield str(path)


# --- Sockets ----------------------------------------------------------------------------------------------------------

MORE_FOLLOWS = int(getattr(socket, "MSG_MORE", 0))
"""The flag of ``send`` that holds back an incomplete TCP segment, or 0."""
CORK: int | None = getattr(socket, "TCP_CORK", None)
"""The TCP option that holds back incomplete segments until it is cleared, or None."""
UNSENT_LIMIT: int | None = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if IS_LINUX else None)
"""The TCP option that limits the unsent bytes in the kernel. Some builds of Python lack its name."""
COPY_BYTES_MAX = 256 << 10
_LAST_SENT_AT, _LAST_SENT_MS = 44, struct.Struct("=I")
"""``tcpi_last_data_sent`` in Linux's ``tcp_info``. Until something is sent, it counts from the TCP handshake."""
_ACKED_AND_RECEIVED = struct.Struct("=QQ")
_ACKED_AT = 120
"""The offset of ``tcpi_bytes_acked`` and ``tcpi_bytes_received`` in Linux's ``struct tcp_info``."""
_RTT_AT, _MIN_RTT_AT, _RTT_US = 68, 148, struct.Struct("=I")
_ACTIVITY = struct.Struct("=I4xII60xQ16xI")
"""``tcpi_last_data_sent``, ``last_data_recv``, ``last_ack_recv``, ``bytes_acked`` and ``notsent_bytes``."""


def _send_copy(sock: int, descriptor: int, position: int, size: int) -> int:
    data = os.pread(descriptor, min(size, COPY_BYTES_MAX), position)
    return os.write(sock, data) if data else 0


send_from_file: Callable[[int, int, int, int], int] = os.sendfile if IS_LINUX else _send_copy
"""Send bytes of a file to a socket, and return their number, which is 0 only at the end of the file.

Raises BlockingIOError only if nothing was sent. The sendfile of macOS and BSD is not used: it reports a partial send as
an error with a count, and may fail with EBUSY, which would count as a failure of the file.
"""


def tcp_bytes(connection: socket.socket) -> tuple[int, int] | None:
    """Return a TCP connection's (bytes sent and acknowledged, bytes received), or None if they are unavailable."""
    found = _tcp_info(connection, _ACKED_AND_RECEIVED, _ACKED_AT)
    return None if found is None else (found[0], found[1])


class TcpActivity(NamedTuple):
    """The kernel's view of a TCP connection."""

    acknowledged_bytes: int
    unsent_bytes: int  # they wait for the congestion window or the peer's receive window
    sent_ago_s: float  # since data was sent or an acknowledgement arrived, whichever is longer ago
    received_ago_s: float


def tcp_activity(connection: socket.socket) -> TcpActivity | None:
    """Return the activity of a TCP connection, or None if it is unavailable."""
    if (found := _tcp_info(connection, _ACTIVITY, _LAST_SENT_AT)) is None:
        return None
    sent_ms, received_ms, acknowledged_ms, acknowledged_bytes, unsent_bytes = found
    return TcpActivity(acknowledged_bytes, unsent_bytes, max(sent_ms, acknowledged_ms) / 1000, received_ms / 1000)


def tcp_round_trip_s(connection: socket.socket) -> float | None:
    """Return a TCP connection's shortest round-trip time, which busy processes do not affect, or None if unknown."""
    found = _tcp_info(connection, _RTT_US, _MIN_RTT_AT)
    return None if found is None or found[0] == 0xFFFFFFFF else found[0] / 1e6


def forget_shorter_path(connection: socket.socket) -> None:
    """Restart CUBIC if the round-trip time of a connection without a backlog has grown, as after a change of route.

    CUBIC would take the difference for a queue, leave slow start at once, and need many seconds to fill the link.
    """
    found, least_s = _tcp_info(connection, _RTT_US, _RTT_AT), tcp_round_trip_s(connection)
    if found is None or least_s is None or found[0] / 1e6 < 2 * least_s + 0.004:
        return
    option = socket.IPPROTO_TCP, socket.TCP_CONGESTION
    with suppress(OSError), socket.socket() as unused:
        if connection.getsockopt(*option, 16).rstrip(b"\0") == b"cubic":
            unused.setsockopt(*option, b"cubic")  # fails if this process could not switch back
            connection.setsockopt(*option, b"reno")
            connection.setsockopt(*option, b"cubic")


def probe_when_idle(connection: socket.socket) -> None:
    """Make the kernel end an idle connection whose peer has been gone for a minute. Raises OSError."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPALIVE", 30), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 6)):
        if (option := getattr(socket, name, None)) is not None:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


def backlog_wait_s(accepted: socket.socket) -> float:
    """Return how long a connection that was just accepted has waited in the listen backlog, or 0 if that is unknown."""
    found = _tcp_info(accepted, _LAST_SENT_MS, _LAST_SENT_AT)
    return 0.0 if found is None else found[0] / 1000


def _tcp_info(connection: socket.socket, fields: struct.Struct, offset: int) -> tuple[int, ...] | None:
    if not IS_LINUX:
        return None
    size = offset + fields.size
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, size)
    except OSError:
        return None
    return None if len(info) < size else fields.unpack_from(info, offset)


# --- The machine ------------------------------------------------------------------------------------------------------

SIOCGIFADDR = 0x8915
"""Linux's request for the IPv4 address of an interface."""
LINK_LOCAL = "20"
LISTEN = "0A"


def machine_id() -> str:
    """Return the id that the operating system got at its installation, or "" if it has none, as in most containers."""
    return _read(Path("/etc/machine-id")).strip()


def boot_id(proc: Path = PROC) -> str | None:
    """Return a text that changes whenever the machine starts, or None if the system has none."""
    if IS_LINUX:
        return _read(proc / "sys/kernel/random/boot_id").strip() or None
    if (sysctl := _c_function("sysctlbyname")) is None:
        return None
    found, size = ctypes.create_string_buffer(64), ctypes.c_size_t(63)
    has_failed = sysctl(b"kern.bootsessionuuid", found, ctypes.byref(size), None, ctypes.c_size_t(0))
    return None if has_failed else found.value.decode() or None


def loopback_id() -> str:
    """Return an id that is equal for processes that share a loopback interface. Each container has its own."""
    machine = boot_id() or socket.gethostname()
    return f"{machine}-{os.stat('/proc/self/ns/net').st_ino}" if IS_LINUX else machine


def interface_addresses() -> set[str]:
    """Return the IP addresses of all interfaces, without the link-local ones of IPv6."""
    if IS_LINUX:
        return _ipv4() | _ipv6()
    with suppress(OSError):
        listed = re.findall(r"^\s+inet6? ([0-9a-f.:]+)\s", _output("ifconfig", "-a"), re.MULTILINE)
        return {address for address in listed if not address.startswith("fe80:")}
    return set()


def _ipv4() -> set[str]:
    found = set()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        for _, interface in socket.if_nameindex():
            with suppress(OSError):  # it has no address
                response = fcntl.ioctl(any_socket, SIOCGIFADDR, struct.pack("256s", interface.encode()[:15]))
                found.add(socket.inet_ntoa(response[20:24]))
    return found


def _ipv6() -> set[str]:
    """Return this machine's IPv6 addresses, except link-local ones.

    ``/proc/net/if_inet6`` has the columns address, interface, prefix length, scope, flags and name.
    """
    lines = [line.split() for line in _read(PROC / "net/if_inet6").splitlines()]
    return {str(ipaddress.IPv6Address(int(line[0], 16))) for line in lines if line[3] != LINK_LOCAL}


class PortOwner(NamedTuple):
    """The process that listens on a port, with the name of its program."""

    pid: int
    name: str


def port_owner(port: int, proc: Path = PROC) -> PortOwner | None:
    """Return the process that listens on ``port``, or None if there is none or it belongs to another user."""
    if not IS_LINUX:
        with suppress(OSError):
            if found := re.search(r"^p(\d+)\nc(.*)", _listeners(port), re.MULTILINE):
                return PortOwner(int(found[1]), found[2])
    elif wanted := _listening_sockets(port, proc):
        for process in proc.iterdir():
            if process.name.isdigit() and _holds(process, wanted):
                return PortOwner(int(process.name), _read(process / "comm").strip() or "?")
    return None


def listens(pid: int, port: int, proc: Path = PROC) -> bool:
    """Return whether process ``pid`` listens on ``port``. Without /proc and lsof, only check that it is alive."""
    if IS_LINUX:
        return _holds(proc / str(pid), _listening_sockets(port, proc))
    try:
        return f"p{pid}" in _listeners(port, "-a", "-p", str(pid)).splitlines()
    except FileNotFoundError:
        return process_start(pid) is not None


def _listeners(port: int, *options: str) -> str:
    return _output("lsof", "-nP", f"-iTCP:{port}", "-sTCP:LISTEN", "-Fpc", *options)


def _listening_sockets(port: int, proc: Path) -> set[str]:
    found: set[str] = set()
    for table in ("tcp", "tcp6"):
        for line in _read(proc / "net" / table).splitlines()[1:]:
            fields = line.split()
            if len(fields) > 9 and fields[3] == LISTEN and int(fields[1].rpartition(":")[2], 16) == port:
                found.add(f"socket:[{fields[9]}]")
    return found


def _holds(process: Path, wanted: set[str]) -> bool:
    try:
        return any(str(entry.readlink()) in wanted for entry in (process / "fd").iterdir())
    except OSError:  # another user's process, or it has just ended
        return False


# --- Processes and threads --------------------------------------------------------------------------------------------

PR_SET_PDEATHSIG = 1
PARENT_CHECK_S = 0.2
LOWEST_PRIORITY = 19
_prctl = _c_function("prctl") if IS_LINUX else None


def process_start(pid: int, proc: Path = PROC) -> str | None:
    """Return the start time of a process as an opaque text, or None if it has ended or is a zombie."""
    if not IS_LINUX:
        state, _, started = _output("ps", "-o", "stat=", "-o", "lstart=", "-p", str(pid)).strip().partition(" ")
        return None if not state or state[0] in "ZX" else started.strip()
    stat, boot = _read(proc / str(pid) / "stat"), boot_id(proc)
    if not stat or boot is None:
        return None
    # | pid (program name, which may hold anything) state ppid ... starttime is the 22nd field |
    fields = stat[stat.rindex(")") + 2 :].split()
    return None if fields[0] in "ZX" else f"{boot}:{fields[19]}"


def exit_descriptor(child: "subprocess.Popen[bytes]") -> int:
    """Return a descriptor that is readable once the child has ended. The caller closes it."""
    if IS_LINUX and hasattr(os, "pidfd_open"):
        return os.pidfd_open(child.pid)
    readable, writable = os.pipe()

    def wait() -> None:
        child.wait()
        os.close(writable)

    threading.Thread(target=wait, name="child-exit", daemon=True).start()
    return readable


def signal_at_parent_exit(number: int) -> None:
    """Have Linux send this process a signal when its parent ends, even after exec. Elsewhere, see ``watch_parent``."""
    if _prctl is not None:
        _prctl(PR_SET_PDEATHSIG, int(number))


def watch_parent(parent: int, number: int) -> None:
    """Start a thread that sends this process the signal ``number`` when ``parent`` exits.

    This is the portable substitute for ``signal_at_parent_exit``, and does nothing where that works.
    """

    def watch() -> None:
        while os.getppid() == parent:
            time.sleep(PARENT_CHECK_S)
        os.kill(os.getpid(), number)

    if _prctl is None:
        threading.Thread(target=watch, name="parent-exit", daemon=True).start()


def schedule_as_batch() -> None:
    """Give this thread Linux's policy SCHED_BATCH, so that it does not preempt the event loop that wakes it."""
    if IS_LINUX:
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def lower_priority() -> None:
    """Give this thread the lowest CPU priority, in favour of the event loop. Has an effect only on Linux."""
    schedule_as_batch()
    if IS_LINUX:
        with suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), LOWEST_PRIORITY)


def io_counters() -> str:
    """Return this process's I/O counters as lines of ``name: number``. Raises OSError outside Linux."""
    return (PROC / "self/io").read_text()


# --- Memory -----------------------------------------------------------------------------------------------------------

_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # of malloc.h


def keep_free_memory(size: int) -> bool:
    """Let malloc keep up to ``size`` free bytes for reuse. Returns False if the C library has no such setting."""
    mallopt = _c_function("mallopt") if IS_LINUX else None
    return mallopt is not None and bool(mallopt(_MMAP_THRESHOLD, size) and mallopt(_TRIM_THRESHOLD, size))


def memory_trimmer() -> Callable[[int], object] | None:
    """Return glibc's ``malloc_trim``, which gives free memory back to the system, or None without glibc."""
    return _c_function("malloc_trim") if IS_LINUX else None


def resident_bytes() -> int:
    """Return the resident memory of this process. Raises OSError."""
    if IS_LINUX:
        return int((PROC / "self/statm").read_text().split()[1]) * mmap.PAGESIZE
    return private_bytes(os.getpid())


def private_bytes(pid: int) -> int:
    """Return a process's private memory in bytes, or 0 if it has ended. Outside Linux, this is its whole RSS."""
    if not IS_LINUX:
        return 1024 * int(_output("ps", "-o", "rss=", "-p", str(pid)).strip() or 0)
    lines = _read(PROC / str(pid) / "smaps_rollup").splitlines()
    return sum(1024 * int(line.split()[1]) for line in lines if line.startswith("Private_"))
