"""A node reads a batch of many records and headers piece by piece, and its readers notice no difference."""

import json
import time
import urllib.request
from contextlib import closing

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.share import log_reader
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.log.batch import pieces, rebuilding
from ottla.log.batch.records import RecordBatch

from ...compatibility.differential.batches import ZSTD, Batch, Record
from ...compatibility.differential.pair import Broker, creation, errors_in
from ...compatibility.differential.scenarios import produce_request

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]
NOW_MS = int(time.time() * 1000)
COUNT = 60


@pytest.fixture(scope="module")
def node():
    records = [Record(NOW_MS + n, value=b"v%d." % n, headers=[(b"h", None)] * 5) for n in range(COUNT)]
    with cluster(kafka=True) as running, closing(Broker(running.kafka_servers[0])) as broker:
        broker.ask(ApiKey.CREATE_TOPICS, 7, creation("t", {}))
        for batch in Batch(records, ZSTD), Batch([Record(NOW_MS + COUNT)]):
            assert not any(errors_in(broker.ask_when_ready(ApiKey.PRODUCE, 9, produce_request("t", batch.encode()))))
        yield running


@pytest.fixture(autouse=True)
def decoded(monkeypatch):
    """Lower the bounds, and return the number of records of each call of the decoder."""
    counts, decode = [], pieces.decode_records

    def counting(header, data, position):
        counts.append(header.record_count)
        return decode(header, data, position)

    monkeypatch.setattr(pieces, "PIECE_BYTES", 100)
    monkeypatch.setattr(pieces, "decode_records", counting)
    monkeypatch.setattr(rebuilding, "LISTED_SPANS_MAX", 10)
    monkeypatch.setattr(log_reader, "SCAN_ITEMS_MAX", 50)
    return counts


def get(node, path):
    with urllib.request.urlopen(f"http://{node.servers[0]}/v1/topics/t/{path}") as response:
        return json.load(response)


@pytest.mark.parametrize("start", [0, 31, COUNT - 1])
def test_http_reads_all_records_from_any_offset(node, decoded, start):
    assert [each["offset"] for each in get(node, f"records?from={start}")] == list(range(start, COUNT + 1))
    assert max(decoded) <= 3


def test_http_decodes_only_what_it_needs(node, decoded):
    assert len(get(node, "records?limit=1")) == 1
    assert decoded == [1]


def test_headers_count_for_the_size_of_a_page(node, monkeypatch):
    monkeypatch.setattr("ottla.broker.http.record_reads.READ_BYTES_MAX", 1000)
    assert len(get(node, "records")) == 2


def test_a_search_keeps_a_limited_number_of_headers(node, monkeypatch):
    monkeypatch.setattr("ottla.broker.http.rest.search.TIME_S", 1e3)
    assert [each["offset"] for each in get(node, "search?find=v41.")["records"]] == [41]
    monkeypatch.setattr("ottla.broker.http.rest.search.RECORD_HEADERS_MAX", 30)
    offsets, more = [], "0:61"
    while more:
        page = get(node, f"search?find=v&more={more}")
        assert len(page["records"]) <= 12
        offsets, more = offsets + [each["offset"] for each in page["records"]], page["more"]
    assert offsets == list(reversed(range(COUNT + 1)))


def test_a_search_by_time_builds_no_records(node, monkeypatch):
    monkeypatch.delattr(RecordBatch, "records")
    with sync.connect(node.servers) as client, client.consumer("t") as consumer:
        assert consumer.offsets_for_times({0: NOW_MS + 41})[0] == 41


def test_a_queue_delivers_every_job_and_scans_a_few_in_each_step(node, monkeypatch):
    steps, scan = [], log_reader.ShareLogReader.scan

    def counting(reader, in_flight, *arguments, **named):
        before = in_flight.next_scan_offset
        try:
            return scan(reader, in_flight, *arguments, **named)
        finally:
            steps.append(in_flight.next_scan_offset - before)

    monkeypatch.setattr(log_reader.ShareLogReader, "scan", counting)
    offsets = []
    with sync.connect(node.servers) as client, client.queue("t", group="workers") as queue:
        for _ in range(COUNT + 1):
            offsets.append((job := queue.take()).offset)
            job.ack()
    assert offsets == list(range(COUNT + 1))
    assert max(steps) == 9
