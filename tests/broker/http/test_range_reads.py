"""Range reads return what a plain consumer gets, from compressed, compacted, transactional, trimmed and remote logs.

Two nodes share the partitions, so a read uses both its own logs and the network.
"""

import asyncio
import base64
import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate

import aiohttp
import pytest

from ottla.client import connect
from ottla.client.consume.offsets import partition_offset
from ottla.client.consume.ranges import RangeReader
from ottla.client.testing import LocalCluster, cluster
from ottla.log.batch import pieces
from ottla.protocol.offsets import EARLIEST_LOCAL
from tests.helpers.polling import until

from .event_stream import EVENTS, parsed

pytestmark = pytest.mark.slow

START_MS, PARTITIONS = 1_790_000_000_000, 3
CONFIGS = {
    "plain": {},
    "compacted": {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "internal.segment.bytes": 3_000},
    "remote": {"local.retention.bytes": 0, "internal.segment.bytes": 3_000},
}


class _AbortError(Exception):
    pass


@pytest.fixture(scope="module")
def servers(tmp_path_factory) -> Iterator[LocalCluster]:
    with cluster(
        nodes=2,
        transaction_state_log_num_partitions=1,
        log_cleaner_backoff_ms=100,
        log_retention_check_interval_ms=200,
        remote_storage_url=str(tmp_path_factory.mktemp("store")),
        remote_part_bytes=2_500,
    ) as running:
        yield running


async def write_history(client, topic: str, rng: random.Random) -> None:
    written = 0
    for turn in range(14):
        compression = rng.choice(["none", "none", "gzip", "zstd"])
        count = 200 if turn < 3 else rng.choice([1, 4, 40, 200])
        rows = [
            {
                "value": None if rng.random() < 0.03 else b"v%d" % number + b"." * rng.choice([0, 0, 30, 300]),
                "key": b"k%d" % (number if rng.random() < 0.3 else rng.randrange(5)),
                "headers": [("h", b"%d" % number)] if rng.random() < 0.2 else [],
                "partition": rng.choice([0, 0, 1, 2]),
                "timestamp_ms": START_MS + rng.choice([number, number, number, 0, rng.randrange(2_000)]),
            }
            for number in range(written, written + count)
        ]
        written += count
        if turn < 3 or rng.random() < 0.5:
            async with client.producer(compression=compression if turn else "none", batch_size=2_000) as producer:
                await asyncio.gather(*(producer.send(topic, **row) for row in rows))
            continue
        with suppress(_AbortError):
            async with client.transaction(topic, compression=compression, batch_size=2_000) as transaction:
                await asyncio.gather(*(transaction.send(topic, **row) for row in rows))
                if rng.random() < 0.5:
                    raise _AbortError


async def consumed(client, topic: str, isolation: str) -> list[tuple]:
    async with client.consumer(topic, start="earliest", isolation=isolation) as consumer:
        return sorted([tuple(record[1:]) async for record in consumer.read_to_end()])


def row_of(shown: dict) -> tuple:
    def data(part):
        return part and base64.b64decode(part["data"])

    headers = tuple((each["name"], data(each["value"])) for each in shown["headers"])
    return shown["partition"], shown["offset"], shown["timestamp"], data(shown["key"]), data(shown["value"]), headers


def merged(rows: list[tuple], last: int | None = None) -> list[tuple]:
    """Sort the rows, or the ``last`` ones of each partition, by the highest time up to each in its partition."""
    ranked = []
    for number in range(PARTITIONS):
        own = [row for row in rows if row[0] == number][-(last or 0) :]
        ranked += zip(accumulate((row[2] for row in own), max), own, strict=True)
    return [row for _, row in sorted(ranked)]


async def compare(client, session, topic: str, isolation: str, rng: random.Random) -> list[tuple[str, object, object]]:
    """Return the name of each read, its result, and what the consumer's records say that it must be."""
    rows, results = await consumed(client, topic, isolation), []
    path = f"/v1/topics/{topic}/records?type=BINARY&isolation={isolation}"

    async def get(query: str):
        async with session.get(f"{path}&{query}", raise_for_status=True) as response:
            return await response.json()

    reader = RangeReader(client.cluster, await client.cluster.topic(topic), committed=isolation == "read_committed")
    extents = await reader.extents(range(PARTITIONS))
    for _ in range(6):
        wanted = {at: range(*sorted(rng.randint(0, it.stop) for _ in "ab")) for at, it in extents.items()}
        reader.fetch_bytes = rng.choice([1, 5_000, 1 << 20])
        stretches = [each async for each in reader.read(dict(wanted), rng.choice([1, 7, 1_000]))]
        found = sorted(tuple(record[1:]) for each in stretches for record in each.records(topic))
        results.append((str(wanted), found, [row for row in rows if row[1] in wanted[row[0]]]))
        covered = [(each.partition, at) for each in stretches for at in range(each.start, each.stop)]
        results.append((f"cover {wanted}", sorted(covered), [(at, it) for at in wanted for it in wanted[at]]))

        start, limit = rng.randrange(extents[1].stop), rng.choice([1, 3, 20, 150, 5_000])
        later = [row for row in rows if row[1] >= start]
        results.append(
            (query := f"from={start}&limit={limit}", [*map(row_of, await get(query))], merged(later)[:limit])
        )
        last = sorted(map(row_of, await get(f"from=-{limit}")))
        if len(rows) == sum(map(len, extents.values())):
            results.append((f"from=-{limit}", last, sorted(merged(rows, limit)[-limit:])))
        firsts = {row[0]: row[1] for row in reversed(last)}
        runs = [row for row in rows if row[1] >= firsts.get(row[0], 1 << 60)]
        results.append((f"runs from=-{limit}", (len(last), last), (min(limit, len(rows)), runs)))
        number, offset, *_, value, _ = rng.choice(rows)
        async with session.get(f"/v1/topics/{topic}/records/{number}/{offset}/value?isolation={isolation}") as file:
            results.append((f"value {number}/{offset}", await file.read(), value or b""))
    for start, sign in (("start", 1), ("end", -1)):
        found, cursor, limit = [], "first", rng.choice([17, 90])
        while cursor:
            page = await get(f"from={start}&limit={limit}&page={cursor}")
            found, cursor = [*found, *map(row_of, page["records"])], page["next"]
        results.append((f"pages from {start}", sorted(found[::sign], key=lambda row: row[0]), rows))
    if await consumed(client, topic, isolation) != rows:  # compaction has continued, so a stream might never end
        return []
    found, seen = [], ""
    while left := len(rows) - len(found):
        limit, headers = min(left, rng.choice([1, 60, 500])), EVENTS | {"Last-Event-ID": seen}
        with suppress(TimeoutError):
            async with asyncio.timeout(10), session.get(f"{path}&limit={limit}", headers=headers) as response:
                events = parsed(await response.text())
                found, seen = [*found, *(row_of(each.data) for each in events)], events[-1].identity
                continue
        if await consumed(client, topic, isolation) != rows:
            return []
    results.append(("events", sorted(found, key=lambda row: row[0]), rows))
    return results if await consumed(client, topic, isolation) == rows else []


@pytest.mark.nightly
@pytest.mark.parametrize("kind", CONFIGS)
@pytest.mark.parametrize("seed", range(2))
async def test_range_reads_equal_a_consumer(servers: LocalCluster, kind: str, seed: int, monkeypatch) -> None:
    rng, topic = random.Random(f"{kind}-{seed}"), f"{kind}-{seed}"
    monkeypatch.setattr(pieces, "PIECE_BYTES", rng.choice([200, 64 << 10]))
    async with connect(servers) as client:
        config = CONFIGS[kind] | {"retention.ms": -1, "remote.storage.enable": kind == "remote"}

        async def create() -> bool:  # tiering begins a moment after the start
            with suppress(Exception):
                await client.admin.create_topic(topic, partitions=PARTITIONS, replication=1, config=config)
                return True
            return False

        await until(create)
        await write_history(client, topic, rng)
        topic_id = (await client.cluster.topic(topic)).topic_id

        async def is_prepared() -> bool:
            if kind == "remote":
                return await partition_offset(client.cluster, topic_id, 0, EARLIEST_LOCAL) > 100
            offsets = [row[1] for row in await consumed(client, topic, "read_uncommitted") if row[0] == 0]
            return kind == "plain" or offsets[:50] != list(range(50))

        await until(is_prepared)
        if kind != "compacted":
            await client.admin.delete_records(topic, {0: rng.randrange(1, 60), 1: rng.randrange(30)})
        for address, isolation in zip(
            rng.sample(servers.servers, 2), ("read_committed", "read_uncommitted"), strict=True
        ):
            async with aiohttp.ClientSession(f"http://{address}") as session:
                results = []
                while not results:
                    results = await compare(client, session, topic, isolation, rng)
            for name, found, expected in results:
                assert found == expected, name


async def test_a_page_fetches_each_batch_once(servers: LocalCluster, monkeypatch) -> None:
    decoded, decode = [], RangeReader.pieces

    def counting(reader, number, batch, *rest):
        decoded.append((number, batch.base_offset))
        return decode(reader, number, batch, *rest)

    async with connect(servers) as client, aiohttp.ClientSession(f"http://{servers.servers[0]}") as session:
        await client.admin.create_topic("once", partitions=4, replication=1)
        async with client.producer(batch_size=1_000) as producer:
            await asyncio.gather(*(producer.send("once", bytes(20), partition=at // 500) for at in range(2_000)))
        await (await session.get("/v1/topics/once/records")).read()  # samples the topic's format
        monkeypatch.setattr(RangeReader, "pieces", counting)
        for query in ("limit=300", "from=-300", "from=end&page=first&limit=300"):
            decoded.clear()
            assert (await (await session.get(f"/v1/topics/once/records?{query}")).read()).count(b'"offset"') == 300
            assert 0 < len(decoded) == len(set(decoded)), query
