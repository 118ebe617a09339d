"""What a leader finds in its log for a reader: the first record that it would get, and when retention deletes it."""

import asyncio
import time
from unittest.mock import patch

import aiohttp
import pytest

from ottla.broker.progress import backlog, tracker
from ottla.client import OttlaError, connect
from ottla.client.testing import cluster
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1, offsets_topic_num_partitions=1, log_retention_check_interval_ms=200) as running:
        yield running


@pytest.fixture
async def client(servers):
    async with connect(servers) as connected:
        yield connected


@pytest.fixture
def arrived_in_time(monkeypatch):
    """Let records count as if they had arrived at their timestamps."""
    monkeypatch.setattr(backlog, "_retention_time_ms", lambda log, *_: log.active_segment.largest_timestamp_ms)


async def write(client, topic, *ages_h, **options):
    now_ms = int(time.time() * 1000)
    async with client.producer(linger_ms=200, **options) as producer:
        await asyncio.gather(*(producer.send(topic, b"x", timestamp_ms=now_ms - age * HOUR_MS) for age in ages_h))


async def progress(client, group, topic=None, offset=None):
    if topic is not None:
        await client.admin.set_offsets(group, {(topic, 0): offset})
    return (await client.admin.describe_group(group)).partitions[0].progress


@pytest.mark.parametrize("compression", ["none", "zstd"])
async def test_the_age_is_that_of_the_record_and_not_of_its_batch(client, compression):
    topic = f"aged-{compression}"
    await write(client, topic, 30, 20, 10, compression=compression)
    assert [round((await progress(client, topic, topic, at)).behind_s / 3600) for at in range(4)] == [30, 20, 10, 0]


async def test_markers_and_aborted_records_are_no_backlog_and_an_open_transaction_is(client):
    async with client.transaction("a") as transaction:
        await transaction.send("paid", b"kept")
    with pytest.raises(KeyError):  # noqa: PT012
        async with client.transaction("a") as transaction:
            await transaction.send("paid", b"aborted")
            raise KeyError
    await until(lambda: progress(client, "books", "paid", 1), accept=lambda found: found.end == 4)
    assert (await progress(client, "books")).status == "caught-up"
    async with client.transaction("a") as transaction:
        await transaction.send("paid", b"open")
        found = await progress(client, "books")
        assert (found.first, found.lag) == (4, 1)


@pytest.mark.parametrize(
    ("config", "risk"),
    [
        ({"retention.ms": 168 * HOUR_MS}, "time"),
        ({}, ""),
        ({"retention.ms": 168 * HOUR_MS, "cleanup.policy": "compact"}, ""),
        ({"retention.ms": -1, "retention.bytes": 11_000}, "size"),
        ({"retention.ms": -1, "retention.bytes": 20_000}, ""),
    ],
)
@pytest.mark.usefixtures("arrived_in_time")
async def test_the_risk_follows_the_settings_of_the_topic(client, config, risk):
    topic = "risk-" + "-".join(map(str, config.values()))
    await client.admin.create_topic(topic, config=config)
    async with client.producer() as producer:
        for _ in range(10):
            await producer.send(topic, b"x" * 1000, key=b"k", timestamp_ms=int(time.time() * 1000) - 150 * HOUR_MS)
    assert (await progress(client, topic, topic, 0)).risk == risk
    assert (await progress(client, topic, topic, 10)).risk == ""


async def test_imported_records_are_not_at_risk(client):
    await client.admin.create_topic("imported", config={"retention.ms": 168 * HOUR_MS})
    await write(client, "imported", 150)
    assert (await progress(client, "imported", "imported", 0)).risk == ""


@pytest.mark.usefixtures("arrived_in_time")
async def test_a_newer_record_in_the_segment_postpones_the_warning(client):
    await client.admin.create_topic("mixed", config={"retention.ms": 168 * HOUR_MS})
    await write(client, "mixed", 150, 1)
    found = await progress(client, "mixed", "mixed", 0)
    assert (round(found.behind_s / 3600), found.risk) == (150, "")


async def test_a_delayed_job_is_not_behind_and_finished_jobs_do_not_expire(client):
    await client.admin.create_topic("mails")
    async with client.producer() as producer, client.queue("mails", group="senders") as queue:
        await producer.send("mails", b"later", delay_s=3600)
        for _ in range(3):
            await producer.send("mails", b"now")
            await (await queue.take()).ack()
        found = await until(lambda: progress(client, "senders"), accept=lambda found: found.lag == 1)
        assert (found.status, found.behind_s) == ("delayed", 0)
    await write(client, "mails", 5, 4)
    found = await progress(client, "senders")
    assert (found.status, found.lag, round(found.behind_s / 3600)) == ("stopped", 3, 5)
    await client.admin.delete_records("mails", {0: 5})
    found = await progress(client, "senders")
    assert (found.lag, found.expired, round(found.behind_s / 3600)) == (1, 2, 4)
    assert (await client.admin.describe_queue("mails", "senders")).waiting <= 1


async def test_a_queue_with_workers_reports_the_jobs_that_it_has_passed(client):
    await write(client, "scans", 3, 2, 1)
    async with client.queue("scans", group="scanners"):
        assert (await progress(client, "scanners")).lag == 3
    await client.admin.describe_queue("scans", "scanners")
    await client.admin.delete_records("scans", {0: 2})
    async with client.queue("scans", group="scanners") as queue:
        await (await queue.take()).ack()
        found = await until(lambda: progress(client, "scanners"), accept=lambda found: not found.lag)
    assert (found.status, found.expired) == ("caught-up", 2)


@pytest.mark.parametrize("protocol", ["consumer", "classic"])
async def test_a_member_of_the_sdk_has_a_host(client, protocol):
    await write(client, protocol, 0)
    async with client.consumer(protocol, group=protocol, start="earliest", protocol=protocol) as consumer:
        await anext(consumer)
        assert (await progress(client, protocol)).host == "127.0.0.1"


async def events(servers, kind):
    async with (
        aiohttp.ClientSession() as http,
        http.get(f"http://{servers.servers[0]}/v1/history/events?kinds={kind}") as got,
    ):
        return [(each["resource"], each["text"]) for each in (await got.json())["events"]]


async def test_refused_batches_and_dead_jobs_are_in_the_timeline(servers, client):
    await write(client, "letters", 0, 0)
    async with client.queue("letters", group="post") as queue:
        await (await queue.take()).reject("no address")
        assert await until(lambda: events(servers, "jobs_dead")) == [
            ("group:post", "In letters, 1 job was given up lately.")
        ]
    async with client.producer() as producer:
        with pytest.raises(OttlaError):
            await producer.send("letters", b"x", timestamp_ms=int(time.time() * 1000) + 48 * HOUR_MS)
    refused = [("topic:letters", "A leader has refused a batch with INVALID_TIMESTAMP.")]
    assert await until(lambda: events(servers, "produce_refused")) == refused


async def test_a_group_knows_which_topics_it_has_left_and_when_its_offsets_expire():
    with cluster(num_partitions=1, offsets_topic_num_partitions=1, offsets_retention_minutes=60) as servers:
        async with connect(servers) as client:
            await write(client, "old", 0)
            await write(client, "new", 0)
            assert not (await progress(client, "moved", "old", 0)).risk
            with patch.object(tracker, "_if_near", lambda _, until_ms, risk, __: [(until_ms, risk)]):
                found = await progress(client, "moved")
            assert (found.risk, found.expires_ms - found.progress_ms) == ("offsets", HOUR_MS)
            async with client.consumer("new", group="moved", start="earliest") as consumer:
                await anext(consumer)
                assert (await client.admin.describe_group("moved")).partitions[1].progress.status == "unsubscribed"
