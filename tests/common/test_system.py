"""The portable forms of system calls, and that no other module has the forms of Linux."""

import errno
import os
import re
import runpy
import select
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from ottla.common import system

ROOT = Path(__file__).parents[2]
NOT_PORTABLE = re.compile(
    r"\bos\.(f(data)?sync|posix_f\w+|pidfd_open|memfd_create|sendfile|sched_\w+|eventfd|splice)\b|[\"']/proc\b|"
    r"\b(prctl|mallopt|malloc_trim|MSG_MORE|TCP_INFO|TCP_CORK|TCP_NOTSENT_LOWAT|SIOCGIFADDR|CDLL|PyDLL)\b"
)


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"needs {program}")


@pytest.fixture(autouse=True)
def other_system(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(system, "IS_LINUX", False)


@pytest.mark.slow
def test_no_other_module_names_a_call_of_linux() -> None:
    sources = [path for marker in ROOT.glob("*/py.typed") for path in marker.parent.rglob("*.py")]
    naming = [str(path.relative_to(ROOT)) for path in sources if NOT_PORTABLE.search(path.read_text())]
    naming.remove("cli/connect/new.py")  # its template of a user's sink may import only the public API
    assert naming == ["common/system.py"]


@pytest.mark.parametrize("sync", [system.sync_file, system.sync_data])
@pytest.mark.parametrize(
    ("error", "expected"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, ["full", "failed"])]
)
def test_a_sync_reaches_the_medium_and_a_failed_one_is_not_repeated(monkeypatch, sync, error, expected) -> None:
    calls = []

    def control(descriptor: int, command: int) -> None:
        assert (descriptor, command) == (7, 51)
        calls.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(system, "_FULL_SYNC", 51)
    monkeypatch.setattr(system, "fcntl", SimpleNamespace(fcntl=control))
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    try:
        sync(7)
    except OSError:
        calls.append("failed")
    assert calls == expected


@needs("ps")
def test_a_child_is_seen_until_it_ends() -> None:
    with subprocess.Popen([sys.executable, "-c", "input('>')"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        ended = system.exit_descriptor(child)
        assert child.stdout.read(1) == b">"
        assert system.process_start(child.pid)
        assert system.private_bytes(child.pid) > 1 << 20
        assert select.select([ended], [], [], 0)[0] == []
        child.kill()
        assert os.read(ended, 1) == b""
        os.close(ended)
        assert (system.process_start(child.pid), system.private_bytes(child.pid)) == (None, 0)


@needs("ps")
def test_a_zombie_does_not_count_as_running() -> None:
    with subprocess.Popen(["true"]) as child:
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert system.process_start(child.pid) is None


def test_a_range_of_a_file_is_sent_without_sendfile_to_a_socket_that_takes_parts(tmp_path: Path) -> None:
    data, received = os.urandom(3 * system.COPY_BYTES_MAX), b""
    (tmp_path / "file").write_bytes(data)
    sender, receiver = socket.socketpair()
    with sender, receiver, (tmp_path / "file").open("rb") as file:
        sender.setblocking(False)
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16 << 10)
        position, end = 5, len(data) - 7
        while position < end:
            position += system._send_copy(sender.fileno(), file.fileno(), position, end - position)
            received += receiver.recv(len(data))
        assert system._send_copy(sender.fileno(), file.fileno(), len(data), 10) == 0
    assert received == data[5:-7]


@needs("lsof")
def test_the_owner_of_a_port_and_the_writer_of_a_file_are_found(tmp_path: Path) -> None:
    path = tmp_path / "file"
    with socket.create_server(("127.0.0.1", 0)) as server, path.open("w"):
        port = server.getsockname()[1]
        assert system.port_owner(port).pid == os.getpid()
        assert system.listens(os.getpid(), port)
        assert not system.listens(os.getppid(), port)
        assert system.is_open_for_writing(str(path))
    with path.open("r+"):
        assert system.is_open_for_writing(str(path))
    with path.open():
        assert not system.is_open_for_writing(str(path))


def test_addresses_are_read_from_ifconfig(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = (
        "en0: flags=8863<UP> mtu 1500\n\tinet6 fe80::1%en0 prefixlen 64\n\tinet 192.0.2.7 netmask 0xffffff00\n"
        "\tinet6 2001:db8::7 prefixlen 64\n"
    )
    monkeypatch.setattr(system, "_output", lambda *command: listed)
    assert system.interface_addresses() == {"192.0.2.7", "2001:db8::7"}


@pytest.mark.parametrize("is_linux", [False, True])
def test_a_secret_file_is_private_and_temporary_without_memfd(monkeypatch, is_linux) -> None:
    monkeypatch.setattr(system, "IS_LINUX", is_linux)
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with system.secret_file("key") as path:
        assert (Path(path).read_text(), os.stat(path).st_mode & 0o777) == ("key", 0o600)
    assert not os.path.exists(path)


def test_unsent_bytes_are_limited_although_python_lacks_the_name_of_the_option(monkeypatch) -> None:
    expected = system.UNSENT_LIMIT
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    option = runpy.run_path(system.__file__)["UNSENT_LIMIT"]
    assert option == expected
    with socket.socket() as sock:
        sock.setsockopt(socket.IPPROTO_TCP, option, 4096)
        assert sock.getsockopt(socket.IPPROTO_TCP, option) == 4096
