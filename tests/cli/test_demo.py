"""The demo as a whole, and its proof against topics that differ from what was sent."""

import re

import pytest

from ottla.cli import demo
from ottla.cli.demo import DemoFailed, DemoFile
from ottla.client import connect
from tests.client.fake_broker import FakeCluster
from tests.helpers.ports import free_ports

SOURCES = [DemoFile("a.py", [b"one", b"", b"two"]), DemoFile("b.py", [b"x", b"y"])]
A1, A2, A3, B1, B2 = [(source.name.encode(), line) for source in SOURCES for line in source.lines]


async def prove(*batches):
    async with FakeCluster() as cluster, connect(cluster.servers) as client, client.producer() as producer:
        cluster.create(demo.TOPIC, 3)
        for partition, records in batches:
            keys, values = zip(*records, strict=True)
            await producer.send_columns(demo.TOPIC, values, keys, partition=partition)
        await demo.prove(client, SOURCES)


async def test_the_proof_does_not_depend_on_batches(capsys):
    await prove((0, [A1, B1, A2]), (0, [A3, B2]))
    await prove((0, [A1, A2, A3]), (2, [B1]), (2, [B2]))
    assert capsys.readouterr().out.count("Proved by SHA-256: every line of 2 files") == 2


WRONG = {
    "lost": [(0, [A1, A2, B1, B2])],
    "empty line lost": [(0, [A1, A3, B1, B2])],
    "repeated": [(0, [A1, A2, A2, A3, B1, B2])],
    "repeated after the last line": [(0, [A1, A2, A3, B1, B2]), (2, [B2])],
    "reordered": [(0, [A2, A1, A3, B1, B2])],
    "tombstone": [(0, [A1, (b"a.py", None), A3, B1, B2])],
    "nothing": [],
}


@pytest.mark.parametrize("fault", WRONG)
async def test_the_proof_fails(fault, capsys):
    with pytest.raises(DemoFailed, match=r"digests differ|without its value"):
        await prove(*WRONG[fault])
    assert "Proved" not in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.processes
def test_the_demo_kills_in_mid_stream_and_leaves_nothing_behind(monkeypatch, tmp_path, capsys):
    sources = [DemoFile(f"{number}.py", [b"line %05d" % line for line in range(100)]) for number in range(200)]
    monkeypatch.setattr(demo, "read_sources", lambda root: sources)
    monkeypatch.setattr(demo, "FAN_OUT_S", 600)
    monkeypatch.setattr(demo, "FAN_OUT_BYTES_MAX", 8_000_000)
    monkeypatch.setattr(demo, "end_on_signals", lambda: None)  # the handlers would outlive this test
    monkeypatch.setattr(demo, "free_ports", free_ports)
    (directory := tmp_path / "demo").mkdir()
    monkeypatch.setattr(demo.tempfile, "mkdtemp", lambda prefix: str(directory))
    assert demo.main() == 0
    output = capsys.readouterr().out
    steps = (
        "20,000 lines of 200 files, 10 B",
        r"kill -9 n\d, the leader of partition 0, after [89],\d00 records",
        "failover: partition 0 acknowledges again",
        "All 20,000 records were acknowledged",
        "3 replicas in sync",
        "Proved by SHA-256",
        "1,000 B records to 3 receivers",
        "Each receiver got all 8,000 records",
        "The nodes ran (compiled|interpreted)",
        "dev -n 3\n$",
    )
    assert re.search(".*".join(steps), output, re.DOTALL), output
    assert not directory.exists()
