"""Each interface refuses a delay that outlasts the retention, and warns of records that were deleted unread."""

import asyncio
import subprocess
import sys
from contextlib import nullcontext

import pytest
from aiohttp import ClientSession

import ottla.client as ottla
from ottla.client import sync
from tests.helpers.inside_node import one_node

pytestmark = pytest.mark.slow

DAY_S = 86_400
REFUSAL = "outlasts retention.ms"


@pytest.fixture(scope="module")
def node():
    with one_node(num_partitions=1) as started:
        with sync.connect(started.servers) as client:
            client.admin.alter_broker_config(None, {"log.retention.ms": 7000 * DAY_S})
        yield started


@pytest.fixture
async def client(node):
    async with ottla.connect(node.servers) as connected:
        yield connected


@pytest.mark.parametrize(
    ("topic", "config", "days", "is_refused"),
    [
        ("within", {}, 6, False),
        ("equal", {}, 7, True),
        ("own", {"retention.ms": 3_600_000}, 1, True),
        ("unlimited", {"retention.ms": -1}, 14, False),
        ("until-finished", {"retention.groups": "g"}, 14, False),
        ("compacted", {"cleanup.policy": "compact"}, 14, False),
    ],
)
async def test_the_effective_retention_counts(client, topic, config, days, is_refused):
    await client.admin.create_topic(topic, config=config)
    async with client.producer() as producer:
        with pytest.raises(ottla.OttlaError, match=REFUSAL) if is_refused else nullcontext():
            await producer.send(topic, b"", b"key", delay_s=days * DAY_S)


@pytest.mark.parametrize("compression", ["none", "zstd"])
async def test_only_that_job_of_a_batch_is_refused(client, compression):
    """The delay of a late job counts from its arrival, like its age."""
    async with client.producer(compression=compression, linger_ms=50) as producer:
        old_ms, headers = client.cluster.clock.now_ms() - 30_000 * DAY_S, {"note": b"ottla-deliver-at"}
        sending = [
            producer.send(compression, b"x" * 200, None, headers, timestamp_ms=old_ms, delay_s=days * DAY_S)
            for days in (1, 8, 6)
        ]
        results = await asyncio.gather(*sending, return_exceptions=True)
    assert [REFUSAL in str(each) for each in results] == [False, True, False]


@pytest.mark.parametrize("is_transaction", [False, True])
def test_the_first_job_of_a_new_topic(node, is_transaction):
    with (
        sync.connect(node.servers) as client,
        pytest.raises(ottla.OttlaError, match=REFUSAL),
        client.transaction("id") if is_transaction else client.producer() as sender,
    ):
        sender.send(f"first-{is_transaction}", b"", delay_s=14 * DAY_S)


async def test_a_retry(client):
    async with client.producer() as producer:
        await producer.send("retried", b"")
    async with client.queue("retried", group="retriers") as queue:
        job = await anext(aiter(queue))
        with pytest.raises(ottla.ConfigError, match=REFUSAL):
            await job.retry(delay_s=8 * DAY_S)
        await job.retry(delay_s=3 * DAY_S)
    assert (await client.admin.describe_queue("retried", "retriers")).delayed == 1


def test_the_command(node):
    command = [
        sys.executable,
        "-m",
        "ottla.cli.main",
        "queue",
        "put",
        "put",
        "--delay",
        "14d",
        "--servers",
        next(iter(node.servers)),
    ]
    done = subprocess.run(command, input="x\n", capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert REFUSAL in " ".join(done.stderr.split())


async def test_http(node, client):
    async def post(path, status=200, **body):
        async with (
            ClientSession() as session,
            session.post(f"http://{next(iter(node.servers))}/v1/queues/web{path}", json=body) as response,
        ):
            assert response.status == status
            return await response.json()

    assert "warning" not in (await post("", value={"data": 1}))[0]
    assert REFUSAL in str(await post("", 400, value={"data": 2}, delay_s=14 * DAY_S))
    await post("", value={"data": 2}, delay_s=DAY_S)
    (job,) = (await post("/groups/web/leases", wait_s=60))["jobs"]
    retry = [{"lease": job["lease"], "delay_s": 14 * DAY_S}]
    assert REFUSAL in str(await post("/groups/web/leases/settle", 400, retry=retry))
    await client.admin.delete_records("web", {0: 2})
    await post("", value={"data": 3})
    assert "Up to 2 jobs of web were deleted" in (await post("/groups/web/leases", wait_s=60))["warning"]
    assert "warning" not in await post("/groups/web/leases")
