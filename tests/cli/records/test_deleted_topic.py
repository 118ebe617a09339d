"""If one of several topics is deleted, `ottla consume` reports it and reads the others."""

import subprocess
import sys

import pytest

from ottla.cli.main import run
from ottla.cli.records import consume
from ottla.client import sync
from ottla.client.testing import LocalCluster
from tests.helpers.polling import read_until

pytestmark = pytest.mark.slow

COMMAND = [sys.executable, "-m", "ottla.cli.main", "consume", "-f", "--servers"]


# A member notices the deletion by its fetch. A heartbeat that comes earlier revokes the partition like any other.
@pytest.mark.ottla_cluster(num_partitions=1, group_consumer_heartbeat_interval_ms=15_000)
@pytest.mark.parametrize("read", ["day-1 day-2", "day-1 day-2 -g g", "--pattern day-.*", "--pattern day-.* -g g"])
def test_the_others_are_read_on(ottla_cluster: LocalCluster, read: str) -> None:
    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        producer.send("day-1", b"one")
        producer.send("day-2", b"two")
        command = [*COMMAND, ",".join(ottla_cluster), *read.split()]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as reader:
            assert reader.stdout is not None
            assert reader.stderr is not None
            try:
                assert {reader.stdout.readline(), reader.stdout.readline()} == {"one\n", "two\n"}
                client.admin.delete_topic("day-1")
                assert "he topic day-1 was deleted." in read_until(reader.stderr, "deleted")
                producer.send("day-2", b"three")
                assert reader.stdout.readline() == "three\n"
                client.admin.delete_topic("day-2")
                if "--pattern" not in read:
                    assert (
                        read_until(reader.stderr, "deleted") == "OTTLA-UNKNOWN-TOPIC-ID: the topic day-2 was deleted.\n"
                    )
                    assert reader.wait(60) == 3
            finally:
                reader.terminate()


@pytest.mark.ottla_cluster(num_partitions=1)
def test_a_topic_that_is_deleted_before_its_turn_is_reported_after_the_others(
    ottla_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        for name in ("week-1", "week-2", "week-3"):
            producer.send(name, name.encode())
    read = consume._read

    async def read_and_delete(client, topic, *others) -> None:
        await read(client, topic, *others)
        if topic == "week-1":
            await client.admin.delete_topic("week-2")

    monkeypatch.setattr(consume, "TOPICS_AT_ONCE", 1)
    monkeypatch.setattr(consume, "_read", read_and_delete)
    assert run(["consume", "--pattern", "week-.*", "--servers", ",".join(ottla_cluster)]) == 3
    output = capfd.readouterr()
    assert output.out == "week-1\nweek-3\n"
    assert "the topic week-2 was deleted." in output.err
