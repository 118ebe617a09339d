"""A PostgreSQL server of the tests' own, on loopback, with logical replication."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.processes.harness import free_ports


def binaries() -> Path | None:
    """Return the directory of the server's programs, which Debian does not add to the path."""
    if chosen := os.environ.get("OTTLA_POSTGRES"):  # the prefix of another installation
        return Path(chosen, "bin")
    places = [*sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True), *map(Path, os.get_exec_path())]
    return next((place for place in places if (place / "initdb").exists() and (place / "pg_isready").exists()), None)


@contextmanager
def postgres() -> Iterator[str]:
    """Yield the URL of a new server, which ends with the block."""
    directory = binaries()
    if directory is None:
        pytest.skip("PostgreSQL is not installed")
    pytest.importorskip("psycopg", reason="psycopg is not installed")
    data, port = Path(tempfile.mkdtemp(prefix="ottla-postgres-")), free_ports(1)[0]
    as_user: list[str] = []
    if os.getuid() == 0:  # PostgreSQL refuses to run as root
        user = pwd.getpwnam("postgres")
        os.chown(data, user.pw_uid, user.pw_gid)
        as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    try:
        initdb = [
            *as_user,
            str(directory / "initdb"),
            "-D",
            str(data / "db"),
            "-U",
            "tester",
            "-A",
            "trust",
            "-E",
            "UTF8",
        ]
        subprocess.run([*initdb, "--no-sync"], check=True, capture_output=True, cwd=data)
        settings = [
            "wal_level=logical",
            "listen_addresses=127.0.0.1",
            f"port={port}",
            "fsync=off",
            f"unix_socket_directories={data}",
        ]
        command = [*as_user, str(directory / "postgres"), "-D", str(data / "db")]
        for setting in settings:
            command += ["-c", setting]
        with (data / "log").open("wb") as log:
            server = subprocess.Popen(command, stdout=log, stderr=log, cwd=data)
        try:
            ready = [str(directory / "pg_isready"), "-h", "127.0.0.1", "-p", str(port), "-q"]
            while subprocess.run(ready, check=False).returncode:
                assert server.poll() is None, (data / "log").read_text()
            yield f"postgresql://tester@127.0.0.1:{port}/postgres"
        finally:
            server.send_signal(signal.SIGINT)  # does not wait for its clients
            server.wait(30)
    finally:
        shutil.rmtree(data)
