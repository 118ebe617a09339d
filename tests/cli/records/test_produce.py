"""`ottla produce` against brokers in this process: its count of records, and the names of refused ones."""

import os

import pytest

from ottla.cli.records.input_records import JsonReader
from ottla.cli.records.produce import InputSender, ProduceInput, ProduceOptions
from ottla.cli.records.record_text import BadInputRecord
from ottla.client.client import connect
from ottla.client.errors import OttlaError, TopicNotFound
from tests.client.fake_broker import FakeCluster

OPTIONS = ProduceOptions("t", None, (), None, "all", "none", True)


@pytest.mark.parametrize(
    ("refused", "error", "said", "stored"),
    [
        (b'{"value": "x", "partition": 9}', TopicNotFound, "line 2: t has partitions 0 to 0, not 9.", [b"kept"]),
        (b"[1]", BadInputRecord, "line 2: ", []),  # found before anything is sent
    ],
)
async def test_a_refused_line_is_named_and_only_what_is_stored_counts(
    refused: bytes, error: type[OttlaError], said: str, stored: list[bytes], capsys: pytest.CaptureFixture[str]
) -> None:
    first = b'{"value": "kept"}'
    reading, writing = os.pipe()
    os.write(writing, b"\n".join((first, refused)) + b"\n")
    os.close(writing)
    try:
        async with FakeCluster() as cluster, connect(cluster.servers) as client:
            cluster.create("t")
            async with client.producer() as producer:
                sending = InputSender(producer, OPTIONS, (), client.cluster.clock)
                with pytest.raises(error) as caught:
                    await sending.send_all([ProduceInput(reading, JsonReader)])
            assert str(caught.value).startswith(said)
            assert (sending.stored, sending.stored_bytes) == (len(stored), len(first) * len(stored))
            assert [record.value for record in cluster.topics["t"].partitions[0].records()] == stored
    finally:
        os.close(reading)
    assert capsys.readouterr().err.startswith(f"{len(stored)} record")
