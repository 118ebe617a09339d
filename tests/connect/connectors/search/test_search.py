"""OpenSearch as a sink, with a real server."""

import json
from typing import Any
from unittest.mock import patch

import pytest
from aiohttp import ClientSession

from ottla.client import connect
from ottla.client.testing import cluster
from ottla.connect import Bad, Record
from ottla.connect.connectors.search import SearchSink
from ottla.connect.connectors.search.sink import _refusal
from ottla.connect.model import Batch, DestinationError
from ottla.connect.settings import configured
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.testing import check_sink
from ottla.connect.typed_sink import BadRecords
from tests.client.time_limit import limited
from tests.connect.servers import opensearch


@pytest.mark.real_system
async def test_documents_are_those_of_the_last_records(caplog: pytest.LogCaptureFixture) -> None:
    with opensearch() as url:
        await check_documents(url)
        await check_refusals(url)
        await check_held(url)
        await check_moved_keys(url)
        await check_rollover(url, caplog)


@limited
async def check_rollover(url: str, caplog: pytest.LogCaptureFixture) -> None:
    """An alias is reported once it has a second index, where updates and deletions do not arrive."""
    sink = configured(SearchSink, {"url": url})
    assert isinstance(sink, SearchSink)
    async with ClientSession(url, raise_for_status=True) as http:
        await http.put("/rolled-000001", json={"aliases": {"rolled": {"is_write_index": True}}})
        await sink.open()
        try:
            await sink.write(Batch([Record("rolled", b"{}", b"a", offset=0)]))
            assert "alias rolled" not in caplog.text
            await http.post("/rolled/_rollover")
            for offset in (1, 2):
                await sink.write(Batch([Record("rolled", b"{}", b"b", offset=offset)]))
            with pytest.raises(DestinationError, match="alias rolled has several indexes"):
                await sink.write(Batch([Record("rolled", None, b"a", offset=3)]))
        finally:
            await sink.close()
    assert caplog.text.count("only in rolled-000002, the write index of the alias rolled") == 1


@pytest.mark.parametrize(
    ("kind", "reason", "index", "raised"),
    [
        ("routing_missing_exception", "routing is required for [t]/[1]", "t", DestinationError),
        ("illegal_argument_exception", "pipeline with id [missing] does not exist", "t", DestinationError),
        ("illegal_argument_exception", "no write index is defined for alias [t].", "t", DestinationError),
        ("invalid_index_name_exception", "Invalid index name", "t", DestinationError),
        ("invalid_index_name_exception", "Invalid index name", "_chosen_by_a_pipeline", Bad),
        ("mapper_parsing_exception", 'For input string: "no write index is defined"', "t", Bad),
    ],
)
def test_only_a_fault_of_the_document_makes_a_dead_letter(
    kind: str, reason: str, index: str, raised: type[Exception]
) -> None:
    with pytest.raises(raised):
        raise _refusal(
            Record("t", b"{}"), {"_index": index, "status": 400, "error": {"type": kind, "reason": reason}}, "t"
        )


@limited
async def check_moved_keys(url: str) -> None:
    """A record of another partition replaces a document with a higher version. A late one of the same does not."""
    sink = configured(SearchSink, {"url": url})
    assert isinstance(sink, SearchSink)
    async with cluster() as servers, connect(servers) as client, ClientSession(url) as http:
        await client.admin.create_topic("stock", partitions=2)
        places = [(0, b"a"), (0, b"a"), (0, b"a"), (1, b"a"), (1, b"b"), (1, b"b"), (1, b"a")]
        records = []
        async with client.producer() as producer:
            for number, (partition, key) in enumerate(places):
                sent = await producer.send("stock", b"{}", key, partition=partition)
                records.append(Record("stock", b'{"n":%d}' % number, key, partition=partition, offset=sent.offset))
        sink.attach(client)
        await sink.open()
        for numbers, expected in (([0, 1, 2], 2), ([0], 2), ([3], 3), ([4, 5, 6], 6), ([3], 6)):
            await sink.write(Batch(records[number] for number in numbers))
            async with http.get("/stock/_source/a") as response:
                assert await response.json() == {"n": expected}
        with pytest.raises(BadRecords, match="cannot name a document"):
            await sink.write(Batch([Record("stock", b"{}", b"k" * 513, offset=9)]))
        await sink.close()


@limited
async def check_documents(url: str) -> None:
    async with ClientSession(url) as client:

        async def read() -> dict[str, Any]:
            """Return all documents, and delete the index."""
            await client.post("/people/_refresh")
            async with client.get("/people/_search?size=100") as response:
                found = (await response.json())["hits"]["hits"]
            await client.delete("/people")
            return {each["_id"]: each["_source"] for each in found}

        records = [Record("People", {"name": name}, key) for key, name in (("1", "Ann"), ("2", "Bob"), ("1", "Anna"))]
        records += [Record("People", None, "2"), Record("People", None, "3"), Record("People", {"name": "nobody"})]
        # In another history, the sink needs a cluster to resolve version conflicts. The contract test has one.
        with patch("ottla.connect.testing.sinks._check_histories"):
            found = await check_sink(lambda: configured(SearchSink, {"url": url}), records, read, every=100)
        assert {key[:10]: row for key, row in found.items()} == {
            "1": {"name": "Anna"},
            "People-0-5": {"name": "nobody"},
        }


@limited
async def check_refusals(url: str) -> None:
    sink = configured(SearchSink, {"url": url, "index": "numbers"})
    assert isinstance(sink, SearchSink)
    await sink.open()
    values = (b'{"n": 1}', b'{"n": "x"}', b'{"n": 3}', b"no json", b'{"n": 5}')
    try:
        with pytest.raises(BadRecords) as caught:
            await sink.write(Batch(Record("t", value, b"k", offset=n) for n, value in enumerate(values)))
    finally:
        await sink.close()
    outcome = caught.value
    outcome.bad.sort(key=lambda bad: bad.record.offset)
    assert ([bad.record.offset for bad in outcome.bad], outcome.has_written_others) == ([1, 3], True)
    assert 'the index refuses it: For input string: "x"' in str(outcome.bad[0])
    assert "the value is no JSON" in str(outcome.bad[1])


@limited
async def check_held(url: str) -> None:
    """A write block and a closed index hold the sink, and make no dead letter."""
    sink = configured(SearchSink, {"url": url, "index": "held"})
    assert isinstance(sink, SearchSink)
    batch = Batch([Record("t", b'{"n": 1}', b"a", offset=0), Record("t", b'{"n": 2}', b"b", offset=1)])
    await sink.open()
    try:
        async with ClientSession(url, raise_for_status=True) as client:

            async def check(cause: str) -> None:
                outcome = await write_bisecting(sink.write, batch)
                assert (outcome.done, outcome.bad) == (0, [])
                assert isinstance(outcome.error, DestinationError)
                assert cause in str(outcome.error)

            await client.put("/held", json={"settings": {"index.blocks.write": True}})
            await check("cluster_block_exception")
            await client.put("/held/_settings", json={"index.blocks.write": False})
            await client.post("/held/_close")
            await check("index_closed_exception")
            await client.post("/held/_open")
            await sink.write(batch)
            await client.post("/held/_refresh")
            async with client.get("/held/_count") as response:
                assert (await response.json())["count"] == 2
    finally:
        await sink.close()


@pytest.mark.parametrize(
    ("kept", "refused"),
    [
        (b"\xff", rb"\xff"),
        (b"\0\x80\xfe", b"\0\x80\\xfe"),
        (rb"\xff01", b"\xff01"),
        (rb'["\\xff01","\\x8002"]', b'["\\\xff01","\\\x8002"]'),
    ],
)
def test_no_two_keys_share_a_document(kept: bytes, refused: bytes) -> None:
    sink = configured(SearchSink, {"url": "http://127.0.0.1:1"})
    assert isinstance(sink, SearchSink)
    (line,) = sink.describe(Batch([Record("t", None, kept)]))
    assert json.loads(line)["delete"]["_id"] == refused.decode(errors="backslashreplace")
    with pytest.raises(Bad, match="same document id"):
        list(sink.describe(Batch([Record("t", None, refused)])))
