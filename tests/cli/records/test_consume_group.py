"""`ottla consume -g` commits the records that it has written out, however the command ends."""

import json
import subprocess
import sys

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster

pytestmark = pytest.mark.slow

RECORDS = 5000


def test_a_limit_ends_behind_the_last_commit(
    ottla_cluster: LocalCluster, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    servers = ",".join(ottla_cluster)
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("orders", partitions=6)
        with client.producer() as producer:
            for number in range(RECORDS):
                producer.send_nowait("orders", b"%d" % number, key=b"%d" % number)
            producer.flush()
    for limit in (1, 700, 4200):
        group = f"g{limit}"
        assert run(["consume", "orders", "-g", group, "--from", "start", "-n", str(limit), "--servers", servers]) == 0
        assert len(capfdbinary.readouterr().out.splitlines()) == limit
        assert run(["group", "show", group, "-o", "json", "--servers", servers]) == 0
        shown = json.loads(capfdbinary.readouterr().out)
        assert sum(partition["committed"] or 0 for partition in shown["partitions"]) == limit, group


@pytest.mark.ottla_cluster(num_partitions=1)
def test_a_member_without_partitions_reports_why_it_waits(ottla_cluster: LocalCluster) -> None:
    command = [sys.executable, "-m", "ottla.cli.main", "consume", "t", "-g", "g", "-f", "--servers", *ottla_cluster]
    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        producer.send("t", b"one")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as first:
        assert first.stdout is not None
        assert first.stdout.readline() == b"one\n"
        first.kill()  # it cannot leave the group
    with subprocess.Popen(command, stderr=subprocess.PIPE) as second:
        assert second.stderr is not None
        try:
            of_sdk, of_command = sorted(second.stderr.readline() for _ in range(2))
            assert of_sdk.startswith(b"A consumer of the group g waits for 1 partition of ")
            assert of_command.startswith(b"Waiting for partitions of g. ")
        finally:
            second.terminate()


def write_transactions(client: sync.Client) -> None:
    """Let partition 0 end with a commit marker, and 1 with aborted records. 2 has only those, and 3 is empty."""
    client.admin.create_topic("events", partitions=4)
    with client.transaction("writer") as transaction:
        transaction.send("events", b"a", partition=0)
        transaction.send("events", b"b", partition=1)
    with pytest.raises(KeyError), client.transaction("writer") as transaction:  # noqa: PT012
        transaction.send("events", b"aborted", partition=1)
        transaction.send("events", b"aborted", partition=2)
        transaction.flush()
        raise KeyError
    with client.transaction("writer") as transaction:  # it begins only after the markers of the last one are written
        transaction.send("other", b"")


@pytest.mark.parametrize(("start", "printed"), [("start", [b"a", b"b"]), ("end", [])])
def test_the_command_ends_and_commits_past_markers_and_aborted_records(
    ottla_cluster: LocalCluster, capfdbinary: pytest.CaptureFixture[bytes], start: str, printed: list[bytes]
) -> None:
    servers = ["--servers", ",".join(ottla_cluster)]
    with sync.connect(ottla_cluster) as client:
        write_transactions(client)
    assert run(["consume", "events", "-g", "g", "--from", start, *servers]) == 0
    assert sorted(capfdbinary.readouterr().out.split()) == printed
    assert run(["group", "show", "g", "-o", "json", *servers]) == 0
    partitions = json.loads(capfdbinary.readouterr().out)["partitions"]
    assert [each["committed"] - each["end"] for each in partitions] == [0, 0, 0, 0]
