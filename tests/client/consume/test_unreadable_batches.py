"""A batch that was stored without validation stops each reader with the cause, and each has a way past it."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import closing

import pytest

from ottla.broker.api.batch_validator import BatchValidator
from ottla.broker.kafka.versions import ApiKey
from ottla.client import CorruptBatchError, sync
from ottla.client.testing import cluster
from ottla.log.batch.records import RecordBatch

from ...compatibility.differential.batches import GZIP, Batch, Record
from ...compatibility.differential.pair import Broker, creation, errors_in
from ...compatibility.differential.scenarios import produce_request

NOW_MS = int(time.time() * 1000)


@pytest.fixture(scope="module")
def node():
    """The topic has a record at offset 0, three unreadable ones, and one at offset 4."""
    batches = (
        Batch([Record(NOW_MS, value=b"before")]),
        Batch([Record(NOW_MS + 1)] * 3, GZIP, compression=bytes),
        Batch([Record(NOW_MS + 2, value=b"after")]),
    )
    with cluster(kafka=True) as running, closing(Broker(running.kafka_servers[0])) as broker:
        broker.ask(ApiKey.CREATE_TOPICS, 7, creation("t", {}))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                BatchValidator, "admit", lambda gate, replica, batch, source, now_ms: RecordBatch.parse(batch)
            )
            for batch in batches:
                assert not any(errors_in(broker.ask(ApiKey.PRODUCE, 9, produce_request("t", batch.encode()))))
        yield running


def ottla(node, *arguments):
    command = [sys.executable, "-m", "ottla.cli.main", *arguments, "--servers", node.servers[0]]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_sdk_names_the_next_offset(node):
    with sync.connect(node.servers) as client, client.consumer("t") as consumer:
        with pytest.raises(CorruptBatchError, match=r"t-0: the batch at offset 1 .* seek to offset 4.* t:0:4"):
            list(consumer.read_to_end())
        consumer.seek("t", 0, 4)
        assert [record.value for record in consumer.read_to_end()] == [b"after"]


def test_the_sdk_logs_and_counts_what_it_skips(node, caplog):
    with (
        sync.connect(node.servers) as client,
        client.consumer("t", group="g", start="earliest", skip_unreadable=True) as consumer,
    ):
        records = iter(consumer)
        assert [next(records).offset, next(records).offset] == [0, 4]
        assert consumer.metrics().unreadable_records == 3
    assert "Skipping 3 records. t-0: the batch at offset 1" in caplog.text


def test_a_search_by_time_does_not_pass_it(node):
    with sync.connect(node.servers) as client, client.consumer("t") as consumer:
        assert [consumer.offsets_for_times({0: NOW_MS + ms})[0] for ms in (1, 2)] == [1, 4]


@pytest.mark.slow
def test_the_command_line(node):
    stopped, skipped = ottla(node, "consume", "t"), ottla(node, "consume", "t", "--skip-unreadable")
    assert (stopped.returncode, stopped.stdout, "--skip-unreadable" in stopped.stderr) == (1, "before\n", True)
    assert (skipped.returncode, skipped.stdout, "Skipping 3 records" in skipped.stderr) == (0, "before\nafter\n", True)


def test_http(node):
    def offsets(query):
        with urllib.request.urlopen(f"http://{node.servers[0]}/v1/topics/t/records{query}") as response:
            return [record["offset"] for record in json.load(response)]

    assert offsets("?skip_unreadable=true") == [0, 4]
    with pytest.raises(urllib.error.HTTPError) as refused:
        offsets("")
    with refused.value as response:
        assert b"seek to offset 4" in response.read()


@pytest.mark.slow
def test_a_queue_stops_before_it_until_the_group_is_moved(node):
    with sync.connect(node.servers) as client:
        for expected in b"before", b"after":
            with client.queue("t", group="workers") as queue:
                job = queue.take()
                job.ack()
            assert job.value == expected
            assert ottla(node, "group", "seek", "workers", "--to", "t:0:4", "--yes").returncode == 0
