"""One real node through the real command, from `dev` to Ctrl-C."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from ottla.cli.cluster.dev_state import require_state
from tests.helpers.ports import dev_port_options

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.real_executable]

OTTLA = [sys.executable, "-m", "ottla.cli.main"]
TIMEOUT_S = 60.0


def ottla(*arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([*OTTLA, *arguments], input=stdin, capture_output=True, timeout=TIMEOUT_S, check=False)


@pytest.mark.nightly
def test_a_laptop_cluster_from_start_to_ctrl_c(tmp_path: Path) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    command = [*OTTLA, "dev", "-n", "1", "--ephemeral", "--base-http", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as dev:
        assert dev.stdout is not None
        try:
            table, ready = dev.stdout.readline().decode(), dev.stdout.readline().decode()
            row = re.fullmatch(r"n1  leader  http (127\.0\.0\.1:\d+)  kafka (127\.0\.0\.1:\d+)\n", table)
            assert row, table
            assert re.fullmatch(r"Ready in \d+\.\d s \(quorum 1/1\)\.\n", ready)
            _use(row[1])
            _take_its_port(row[1], tmp_path / "other")
            shutil.rmtree(tmp_path / "other")
        finally:
            talk = _press_ctrl_c(dev)
    assert dev.returncode == 0
    assert talk == b"Stopping. Press Ctrl-C again to kill the nodes.\n"
    assert list(tmp_path.iterdir()) == []


def _press_ctrl_c(dev: "subprocess.Popen[bytes]") -> bytes:
    dev.send_signal(signal.SIGINT)
    try:
        return dev.communicate(timeout=TIMEOUT_S)[1]
    except subprocess.TimeoutExpired:
        dev.kill()
        raise


def _use(address: str) -> None:
    servers = ("--servers", address)
    assert ottla("health", "-w", "--exit-when-healthy", "--timeout", "30", *servers).returncode == 0
    assert ottla("topic", "create", "t", "-p", "2", "-r", "1", *servers).returncode == 0
    sent = ottla("produce", "t", "-k", "=", "-H", "h=1", *servers, stdin=b"a=1\na=2\nb=3\n")
    assert sent.returncode == 0, sent.stderr
    assert sent.stderr.startswith(b"3 records in ")
    read = ottla("consume", "t", "-o", "%k%v%h", *servers)
    assert sorted(read.stdout.split()) == [b"a1h=1", b"a2h=1", b"b3h=1"]
    assert ottla("consume", "t", "-n", "1", "-f", *servers).stdout.count(b"\n") == 1
    _copy_as_json(servers)
    _meet_errors(servers)


def _copy_as_json(servers: tuple[str, str]) -> None:
    as_json = ottla("consume", "t", "-o", "json", *servers).stdout
    assert ottla("produce", "copy", "--json", *servers, stdin=as_json).returncode == 0
    shape = ("-o", "%p %k %v %T %h")
    assert sorted(ottla("consume", "copy", *shape, *servers).stdout.splitlines()) == sorted(
        ottla("consume", "t", *shape, *servers).stdout.splitlines()
    )


def _meet_errors(servers: tuple[str, str]) -> None:
    missing = ottla("topic", "show", "nope", *servers)
    assert (missing.returncode, missing.stdout) == (3, b"")
    assert missing.stderr.startswith(b"OTTLA-UNKNOWN-TOPIC-OR-PARTITION: ")
    refused = ottla("topic", "create", "u", "-c", "retention.msx=1", *servers)
    assert refused.returncode == 1
    assert refused.stderr.startswith(b"OTTLA-INVALID-CONFIG: ")
    bad = ottla("produce", "t", "--json", *servers, stdin=b'{"value":"x"}\nnot json\n')
    assert bad.returncode == 1
    assert b"OTTLA-BAD-RECORD: line 2: " in bad.stderr


def _take_its_port(address: str, data: Path) -> None:
    taken = ottla("start", "--http", address, "--data", str(data))
    assert taken.returncode == 1
    last = taken.stderr.decode().splitlines()[-1]
    assert re.match(rf"OTTLA-PORT-IN-USE: {re.escape(address)} is taken by pid \d+ \(.+\)\. Use --http", last)


@pytest.mark.nightly
def test_a_worker_for_connectors_runs_beside_the_nodes(tmp_path: Path) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    command = [*OTTLA, "dev", "-n", "1", "--ephemeral", "--base-http", "0", "--connect"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as dev:
        assert dev.stdout is not None
        try:
            dev.stdout.readline()
            found = re.fullmatch(r"A worker runs connectors\. REST: (http://\S+)\n", dev.stdout.readline().decode())
            assert found
            with urlopen(f"{found[1]}/connector-plugins") as response:
                assert "files-source" in response.read().decode()
        finally:
            _press_ctrl_c(dev)
    assert dev.returncode == 0
    with pytest.raises(URLError):
        urlopen(found[1])


@contextmanager
def wiped(*directories: Path) -> Iterator[None]:
    try:
        yield
    finally:
        for directory in directories:
            ottla("dev", "wipe", "-y", "--data", str(directory))


@pytest.mark.nightly
def test_a_second_cluster_leaves_the_first_alone_and_its_advice_on_ports_works(tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    with wiped(first, second):
        command = [*OTTLA, "dev", "-n", "1", "--base-http", "0", "--detach", "--data", str(first)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as starting:
            assert starting.stdout is not None
            starting.stdout.readline()
            starting.stdout.close()  # as `head -1` does
            assert starting.wait(TIMEOUT_S) == 0
        (node,) = require_state(first).nodes
        assert node.alive
        same = ("dev", "-n", "1", "--detach", "--data", str(second), "--base-http", str(node.port))
        refused = ottla(*same, "--base-kafka", str(node.kafka_port))
        assert refused.returncode == 1
        assert node.process is not None
        output = refused.stderr.decode()
        assert output.startswith(f"OTTLA-PORT-IN-USE: {node.address} is taken by pid {node.process.pid} (")
        advice = output.partition("use free ports: ")[2].split()
        assert advice == ["--base-http", "0", "--base-kafka", "0"]
        assert ottla(*same, *advice).returncode == 0
        assert {each.alive for each in (*require_state(first).nodes, *require_state(second).nodes)} == {True}


def test_closing_the_terminal_stops_the_nodes(tmp_path: Path) -> None:
    command = [*OTTLA, "dev", "-n", "1", "--base-http", "0", "--data", str(tmp_path)]
    with wiped(tmp_path), subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as dev:
        assert dev.stdout is not None
        while not dev.stdout.readline().startswith(b"Try:"):
            pass
        dev.send_signal(signal.SIGHUP)
        dev.send_signal(signal.SIGHUP)  # the shell and the kernel both send one
        assert dev.wait(TIMEOUT_S) == 0
        assert not require_state(tmp_path).nodes[0].alive
        assert b'"clean": true' in (tmp_path / "n1" / "node.log").read_bytes()


def test_closing_the_terminal_drains_a_single_node(tmp_path: Path) -> None:
    command = [*OTTLA, "start", "--http", "127.0.0.1:0", "--kafka", "off", "--data", str(tmp_path)]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as node:
        assert node.stderr is not None
        while b"node.ready" not in node.stderr.readline():
            assert node.poll() is None
        node.send_signal(signal.SIGHUP)
        node.send_signal(signal.SIGHUP)
        assert b'"clean": true' in node.communicate(timeout=TIMEOUT_S)[1]
        assert node.returncode == 0


@pytest.mark.nightly
def test_a_stopped_cluster_is_verified_and_a_node_that_waits_for_others_explains_how_to_start_them(
    tmp_path: Path,
) -> None:
    data = ("--data", str(tmp_path))
    with wiped(tmp_path):
        assert ottla("dev", "-n", "3", *dev_port_options(3), "--detach", *data).returncode == 0
        servers = ("--servers", require_state(tmp_path).nodes[0].address)
        assert ottla("topic", "create", "t", "-p", "1", "-r", "3", *servers).returncode == 0
        assert ottla("produce", "t", *servers, stdin=b"one\n").returncode == 0
        assert ottla("dev", "stop", *data).returncode == 0
        verified = ottla("log", "verify", str(tmp_path), "-o", "json")
        assert verified.returncode == 0
        assert {row["partition"]: row["records"] for row in json.loads(verified.stdout)} == {
            f"n{number}/t-0": 1 for number in (1, 2, 3)
        }
        command = [*OTTLA, "dev", "restart", "1", *data]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as first:
            assert first.stderr is not None
            output = first.stderr.readline()
            assert output.startswith(
                "n1 waits for a majority of the 3 nodes, but n2, n3 do not run. Start another one: "
            )
            advice = output.partition(": ottla ")[2].split()
            assert ottla(*advice).returncode == 0
            assert first.wait(TIMEOUT_S) == 0


@pytest.mark.nightly
def test_a_secure_cluster_prints_commands_that_work(tmp_path: Path) -> None:
    data = ("--data", str(tmp_path / "a b"))
    with wiped(tmp_path / "a b"):
        started = ottla("dev", "-n", "3", *dev_port_options(3), "--detach", "--secure", *data)
        assert started.returncode == 0, started.stderr
        tried = started.stdout.decode().partition("Try:  ")[2].split("     ")
        for command in (tried[0], tried[1].replace(" -f", "")):
            ran = subprocess.run(
                ["sh", "-c", command.replace("ottla ", f"{sys.executable} -m ottla.cli.main ")],
                capture_output=True,
                timeout=TIMEOUT_S,
                check=False,
            )
            assert ran.returncode == 0, ran.stderr
        assert ran.stdout == b"hello\n"
        address = require_state(tmp_path / "a b").nodes[2].address
        assert b"OTTLA-AUTHENTICATION-FAILED" in ottla("topic", "ls", "--servers", address).stderr
        files = {path.name: path.stat().st_mode & 0o77 for path in (tmp_path / "a b").iterdir() if path.is_file()}
        assert (files["cluster.key"], files["admin.password"]) == (0, 0)
        login = ["--user", "admin", "--password-file", str(tmp_path / "a b" / "admin.password")]
        private = [*login, "--ca", str(tmp_path / "a b" / "ca.pem"), "--servers", address]
        examined = ottla("doctor", "-o", "json", *private)
        assert [found for found in json.loads(examined.stdout) if found["severity"] != "advice"] == []
        assert ottla("dev", "stop", *data).returncode == 0
        assert ottla("dev", "--detach", *data).returncode == 0, "it is still secure, and its state is shown"
        assert ottla("topic", "ls", *private).returncode == 0
    assert not (tmp_path / "a b").exists()


def test_a_cluster_keeps_its_remote_store(tmp_path: Path) -> None:
    data, store = tmp_path / "data", tmp_path / "store"
    command = ("dev", "-n", "1", *dev_port_options(1), "--detach", "--data", str(data))
    assert b"takes a directory" in ottla(*command, "--remote", "s3://events").stderr
    with wiped(data):
        assert f"Remote store: {store}" in ottla(*command, "--remote", str(store)).stdout.decode()
        assert ottla("dev", "restart", "1", "--data", str(data)).returncode == 0
        with urlopen(f"http://{require_state(data).nodes[0].address}/metrics") as response:
            assert b"ottla_remote_available" in response.read()
