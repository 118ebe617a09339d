"""Real processes without the calls that only Linux has. See without_linux/sitecustomize.py."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kafka import KafkaConsumer, TopicPartition

from ottla.cli.cluster.dev_state import require_state
from ottla.client.testing import cluster
from tests.helpers.ports import dev_port_options

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.skipif(not shutil.which("ps"), reason="needs ps")]

TIMEOUT_S = 90
OTTLA = ("-m", "ottla.cli.main")


def python(*arguments: str, stdin: str = "", cwd: Path | None = None, **variables: str) -> str:
    done = subprocess.run(
        [sys.executable, *arguments],
        input=stdin,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parent / "without_linux"), **variables},
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def read_as_kafka_client(address: str, count: int) -> list[str]:
    consumer = KafkaConsumer(bootstrap_servers=address, auto_offset_reset="earliest", consumer_timeout_ms=30_000)
    try:
        consumer.assign([TopicPartition("t", 0)])
        return [next(consumer).value.decode() for _ in range(count)]
    finally:
        consumer.close()


def test_a_development_cluster_serves_both_protocols_and_survives_a_kill(tmp_path: Path) -> None:
    data = ("--data", str(tmp_path))
    values = [os.urandom(50_000).hex() for _ in range(40)]  # more than a socket takes at once
    try:
        python(*OTTLA, "dev", "-n", "1", "--detach", "--connect", *dev_port_options(1), *data)
        state = require_state(tmp_path)
        node, servers = state.node(1), ("--servers", state.node(1).address)
        assert node.process is not None and state.worker is not None  # noqa: PT018
        assert re.search(r"\d\d:\d\d:\d\d", node.process.started), "the start time is that of ps"
        python(*OTTLA, "topic", "create", "t", "-p", "1", *servers)
        python(*OTTLA, "produce", "t", *servers, stdin="\n".join(values))
        python(*OTTLA, "dev", "kill", "1", *data)
        assert not runs(node.process.pid)
        python(*OTTLA, "dev", "restart", "1", *data)
        assert python(*OTTLA, "consume", "t", "-o", "%v", *servers).split() == values
        assert read_as_kafka_client(node.kafka_address, len(values)) == values
        restarted = require_state(tmp_path).node(1).process
        assert restarted is not None
    finally:
        python(*OTTLA, "dev", "stop", *data)
    assert not runs(restarted.pid)
    assert not runs(state.worker.pid)
    assert "Traceback" not in (tmp_path / "n1/node.log").read_text() + (tmp_path / "connect.log").read_text()


def runs(pid: int) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return state.strip()[:1] not in ("", "Z")


ROUND_TRIP = """
from ottla.client.sync import connect

def round_trip(servers):
    with connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send("t", b"value")
        with client.consumer("t", start="earliest") as consumer:
            assert next(iter(consumer)).value == b"value"
"""


def test_the_fixture_starts_a_cluster(tmp_path: Path) -> None:
    (tmp_path / "test_user.py").write_text(f"{ROUND_TRIP}\ndef test_it(ottla_cluster): round_trip(ottla_cluster)\n")
    pytest_alone = ("-m", "pytest", "-q", "-p", "ottla.client.pytest_plugin")
    assert "1 passed" in python(*pytest_alone, cwd=tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


@pytest.mark.smoke
def test_the_sdk_works_without_what_windows_lacks() -> None:
    program = f"""
import sys
import ottla.client.pytest_plugin
from ottla.client import *
{ROUND_TRIP}
round_trip(sys.argv[1])
print(sys.modules["fcntl"], sys.modules["uvloop"])
"""
    with cluster(1) as running:
        assert python("-c", program, ",".join(running.servers), TESTS_LIKE_WINDOWS="1") == "None None\n"


def test_a_child_ends_with_its_parent() -> None:
    child = (
        "import os, signal; from ottla.common.system import watch_parent; "
        "watch_parent(os.getppid(), signal.SIGKILL); print(flush=True); signal.alarm(100); signal.pause()"
    )
    parent = (
        "import subprocess, sys; "
        "subprocess.Popen([sys.executable, '-c', sys.argv[1]], stdout=subprocess.PIPE).stdout.readline(); print('ends')"
    )
    assert python("-c", parent, child) == "ends\n"  # it returns when the child, too, has closed standard error
