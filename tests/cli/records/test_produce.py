"""`ottla produce` against brokers in this process: its count of records, and the names of refused ones."""

import os
from collections.abc import AsyncIterator

import pytest

from ottla.cli.records import produce
from ottla.cli.records.input_records import JsonReader, TextReader
from ottla.cli.records.produce import InputSender, ProduceInput, ProduceOptions
from ottla.cli.records.record_text import BadInputRecord
from ottla.client.client import connect
from ottla.client.errors import OttlaError, RecordTooLarge, TopicNotFound
from ottla.client.producer import report_failures_elsewhere
from ottla.protocol.error_codes import ErrorCode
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
            async with client.producer(on_error="log") as producer:
                sending = InputSender(producer, OPTIONS, (), client.cluster.clock)
                with pytest.raises(error) as caught:
                    await sending.send_all([ProduceInput(reading, JsonReader)])
            assert str(caught.value).startswith(said)
            assert (sending.stored, sending.stored_bytes) == (len(stored), len(first) * len(stored))
            assert [record.value for record in cluster.topics["t"].partitions[0].records()] == stored
    finally:
        os.close(reading)
    assert capsys.readouterr().err.startswith(f"{len(stored)} record")


class Parts:
    """Sends lines of text in given parts. The first part is stored before the others are read, unless ``at_once``."""

    def __init__(self, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = cluster
        self._monkeypatch = monkeypatch
        self.single_records = 0

    async def send(
        self, *parts: bytes, at_once: bool = False, separator: bytes | None = None, key: str | None = None, **settings
    ) -> None:
        async def chunks(descriptor: int) -> AsyncIterator[bytes]:
            yield parts[0]
            if not at_once:
                await producer.flush()
                yield b""  # the sender collects the acknowledgements
            for part in parts[1:]:
                yield part

        def counted(*record):
            self.single_records += 1
            return send_nowait(*record)

        self._monkeypatch.setattr(produce, "read_chunks", chunks)
        async with connect(self.cluster.servers) as client, client.producer(**settings) as producer:
            report_failures_elsewhere(producer)
            send_nowait = producer.send_nowait
            self._monkeypatch.setattr(producer, "send_nowait", counted)
            self.sender = InputSender(producer, OPTIONS._replace(key=key), (("h", b"1"),), client.cluster.clock)
            await self.sender.send_all([ProduceInput(0, lambda: TextReader(separator))])

    def stored(self) -> list[tuple[bytes | None, bytes | None]]:
        records = [record for partition in self.cluster.topics["t"].partitions for record in partition.records()]
        assert all(list(record.headers) == [("h", b"1")] for record in records)
        assert self.sender.stored == len(records)
        return [(record.key, record.value) for record in records]


@pytest.fixture
async def parts(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Parts]:
    async with FakeCluster() as cluster:
        cluster.create("t", **{"max.message.bytes": "1000"})
        yield Parts(cluster, monkeypatch)


@pytest.mark.parametrize("key", [None, "k"])
async def test_json_lines_are_sent_as_columns_also_through_a_small_buffer(parts: Parts, key: str | None) -> None:
    lines = [b'{"n": %d}' % number for number in range(201)]
    rest = [b"\n".join(lines[first : first + 20]) + b"\n\n" for first in range(1, 201, 20)]
    await parts.send(lines[0] + b"\n", *rest, key=key, buffer_bytes=4000, batch_size=1000)
    assert parts.stored() == [(key and b"k", line) for line in lines]
    assert parts.single_records == 1
    assert parts.sender.stored_bytes == sum(map(len, lines))


async def test_lines_with_and_without_a_key_keep_their_order(parts: Parts) -> None:
    await parts.send(b"a:1\n", b"2\nb:3\n4\n", b":5\nc:\n", separator=b":")
    assert parts.stored() == [(b"a", b"1"), (None, b"2"), (b"b", b"3"), (None, b"4"), (b"", b"5"), (b"c", b"")]


@pytest.mark.parametrize("at_once", [False, True])
async def test_a_line_that_is_too_large_is_named_and_those_before_it_are_stored(parts: Parts, at_once: bool) -> None:
    with pytest.raises(RecordTooLarge, match=r"^line 4: "):
        await parts.send(b"{}\n", b"\n{ }\n" + b"x" * 2000 + b"\n", at_once=at_once)
    assert parts.stored() == [(None, b"{}"), (None, b"{ }")]


async def test_the_stored_records_of_a_part_that_fails_are_counted(parts: Parts) -> None:
    parts.cluster.script.extend([None, None, ErrorCode.TOPIC_AUTHORIZATION_FAILED])
    with pytest.raises(OttlaError):
        await parts.send(b"first\n", (b"x" * 600 + b"\n") * 2, max_in_flight=1)
    assert len(parts.stored()) == 2
