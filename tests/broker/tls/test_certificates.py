"""A certificate is replaced while the node runs, and a bad one is refused."""

import asyncio
import os
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ottla.broker.tls import certificates as module
from ottla.broker.tls.certificates import Certificates, ConfiguredFiles
from ottla.broker.tls.contexts import BadCertificate
from tests.helpers.certificates import SECRET, node_files, trusting
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow

TIME_S = 60


def in_thread(call: Callable[[], Any]) -> Awaitable[Any]:
    return asyncio.to_thread(call)


async def test_a_bad_certificate_is_refused_and_the_old_one_serves_on(tmp_path: Path) -> None:
    files = node_files(tmp_path)
    certificates = Certificates(in_thread)
    certificates.source = ConfiguredFiles(files)
    reported: list[str] = []
    certificates.when_ready(lambda: reported.append("ready"))
    await certificates.begin()
    first = certificates.context()
    assert first is not None
    good = files.certificate.read_bytes()
    for change in (
        lambda: files.certificate.write_bytes(good[:-200]),
        lambda: files.certificate.unlink(),
        lambda: files.certificate.write_bytes(b""),
    ):
        change()
        with capture_logs() as logs:
            await certificates.reload()
            await certificates.reload()
        assert [each["event"] for each in logs] == ["tls.refused"]
        assert certificates.context() is first
        assert certificates.problem
    node_files(tmp_path)
    await certificates.reload()
    second = certificates.context()
    assert second is not None
    assert second is not first, "the old context is never changed"
    assert second.certificate != first.certificate
    assert (certificates.problem, reported) == ("", ["ready"])


async def test_a_certificate_that_is_missing_at_first_is_taken_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RELOAD_INTERVAL_S", 3600.0)
    files = node_files(tmp_path)
    content = files.certificate.read_bytes()
    files.certificate.unlink()
    certificates, ready = Certificates(in_thread), asyncio.Event()
    certificates.source = ConfiguredFiles(files)
    certificates.when_ready(ready.set)
    with pytest.raises(BadCertificate):
        await certificates.begin()
    running = asyncio.create_task(certificates.run())
    files.certificate.write_bytes(content)
    certificates.request_reload()
    async with asyncio.timeout(TIME_S):
        await ready.wait()
    running.cancel()


def served_by(port: int, ca: Path) -> bytes:
    with (
        socket.create_connection(("127.0.0.1", port), timeout=TIME_S) as connection,
        trusting(ca).wrap_socket(connection, server_hostname="localhost") as private,
    ):
        return private.getpeercert(binary_form=True) or b""


@pytest.mark.processes
def test_sighup_reads_the_certificate_again(tmp_path: Path) -> None:
    files = node_files(tmp_path)
    port = free_ports(1)[0]
    options = ["--http", f"127.0.0.1:{port}", "--kafka", "off", "--data", str(tmp_path / "data")]
    tls = ["--tls-cert", str(files.certificate), "--tls-ca", str(files.ca)]
    command = [sys.executable, "-m", "ottla.cli.main", "start", *options, *tls]
    with subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True) as node:
        try:
            assert node.stderr is not None
            while b"node.ready" not in (line := node.stderr.readline()):
                assert line, "the node has ended"
            assert files.ca is not None
            before = served_by(port, files.ca)
            node_files(tmp_path, SECRET, "localhost", "a.example")
            node.send_signal(signal.SIGHUP)
            while b"a.example" not in (line := node.stderr.readline()):
                assert line, "the node has ended"
            assert served_by(port, files.ca) != before
        finally:
            os.kill(node.pid, signal.SIGTERM)
        assert b'"clean": true' in node.communicate(timeout=TIME_S)[1]


def test_old_versions_of_tls_are_refused(tmp_path: Path) -> None:
    from ottla.broker.tls.contexts import load

    assert load(node_files(tmp_path)).server.minimum_version is ssl.TLSVersion.TLSv1_2
