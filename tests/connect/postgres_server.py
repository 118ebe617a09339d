"""A PostgreSQL server of the tests' own, on loopback, with logical replication."""

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.helpers.ports import free_ports


def binaries() -> Path | None:
    """Return the directory of the server's programs, which Debian does not add to the path."""
    if chosen := os.environ.get("TESTS_POSTGRES") or os.environ.get("OTTLA_POSTGRES"):  # another installation
        return Path(chosen, "bin")
    places = [*sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True), *map(Path, os.get_exec_path())]
    return next((place for place in places if (place / "initdb").exists() and (place / "pg_isready").exists()), None)


class Server:
    """A server in a directory that it may own. It can be stopped and started again."""

    def __init__(self, programs: Path, data: Path, *settings: str) -> None:
        self.programs, self.data, self.port = programs, data, free_ports(1)[0]
        self.url = f"postgresql://tester@127.0.0.1:{self.port}/postgres"
        self._settings = ["wal_level=logical", "listen_addresses=127.0.0.1", f"port={self.port}", "fsync=off"]
        self._settings += [f"unix_socket_directories={data}", *settings]
        self._as_user: list[str] = []
        self._process: subprocess.Popen[bytes] | None = None
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            user = pwd.getpwnam("postgres")
            os.chown(data, user.pw_uid, user.pw_gid)
            self._as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]

    def run(self, program: str, *arguments: str) -> None:
        """Run one of PostgreSQL's programs on the data."""
        command = [*self._as_user, str(self.programs / program), "-D", str(self.data / "db"), *arguments]
        subprocess.run(command, check=True, capture_output=True, cwd=self.data)

    def start(self) -> None:
        """Start, and wait until it accepts connections."""
        command = [*self._as_user, str(self.programs / "postgres"), "-D", str(self.data / "db")]
        command += [part for setting in self._settings for part in ("-c", setting)]
        with (self.data / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.data)
        ready = [str(self.programs / "pg_isready"), "-h", "127.0.0.1", "-p", str(self.port), "-q"]
        while subprocess.run(ready, check=False).returncode:
            assert self._process.poll() is None, (self.data / "log").read_text()

    def stop(self, *, crashes: bool = False) -> None:
        """Stop as ``pg_ctl -m fast`` does, which waits for replication clients only, or as ``-m immediate``."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT if crashes else signal.SIGINT)
            self._process.wait(30)
            self._process = None


@contextmanager
def server(*settings: str, copy_of: Server | None = None) -> Iterator[Server]:
    """Yield a new server, or a standby of another one, which ends with the block."""
    programs = binaries()
    if programs is None:
        pytest.skip("PostgreSQL is not installed")
    pytest.importorskip("psycopg", reason="psycopg is not installed")
    with tempfile.TemporaryDirectory(prefix="ottla-postgres-") as data:
        made = Server(programs, Path(data), *settings)
        if copy_of is None:
            made.run("initdb", "-U", "tester", "-A", "trust", "-E", "UTF8", "--no-sync")
        else:
            made.run("pg_basebackup", "-d", copy_of.url, "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
        try:
            made.start()
            yield made
        finally:
            made.stop(crashes=True)


@contextmanager
def postgres() -> Iterator[str]:
    """Yield the URL of a new server, which ends with the block."""
    with server() as running:
        yield running.url
