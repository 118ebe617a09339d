"""A disk without room above its reserve: the doctor reports an error, and a producer names the cause of its wait."""

import subprocess
import sys

import pytest

from ottla.cli.main import run
from ottla.client.testing import LocalCluster

pytestmark = pytest.mark.slow

RESERVE = 1 << 50  # more than any disk has


@pytest.mark.ottla_cluster(num_partitions=1, disk_reserve_bytes=RESERVE)
def test_it_is_reported(ottla_cluster: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    servers = ("--servers", ",".join(ottla_cluster))
    assert run(["topic", "create", "t", *servers]) == 0
    capfd.readouterr()
    assert run(["doctor", *servers]) == 1
    assert "error    n1 refuses records, because its disk is full up to the reserve." in capfd.readouterr().out
    assert run(["health", *servers]) == 1
    assert "n1 refuses records, because its disk is full" in capfd.readouterr().err
    command = [sys.executable, "-m", "ottla.cli.main", "produce", "t", *servers]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as producer:
        assert producer.stdin is not None
        assert producer.stderr is not None
        producer.stdin.write("one\n")
        producer.stdin.flush()
        output = producer.stderr.readline()
        producer.terminate()
    assert output.startswith("t-0: OTTLA-KAFKA-STORAGE-ERROR: ")
    assert "bytes are free above the reserve" in output
    assert output.endswith("free some space. The producer keeps trying.\n")
