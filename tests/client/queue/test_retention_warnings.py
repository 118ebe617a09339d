"""Each interface warns of a delay that outlasts the retention, and of what was deleted before a group had read it."""

import subprocess
import sys

import pytest
from aiohttp import ClientSession

import ottla.client as ottla
from ottla.client import sync
from tests.helpers.inside_node import one_node
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

DAY_S = 86_400
WARNING = "delay outlasts retention.ms"


@pytest.fixture(scope="module")
def node():
    with one_node(num_partitions=1) as started:
        yield started


@pytest.fixture
async def client(node):
    async with ottla.connect(node.servers) as connected:
        yield connected


@pytest.mark.parametrize(
    ("topic", "config", "days", "warns"),
    [
        ("within", {}, 6, False),
        ("equal", {}, 7, True),
        ("own", {"retention.ms": 3_600_000}, 1, True),
        ("unlimited", {"retention.ms": -1}, 14, False),
        ("until-finished", {"retention.groups": "g"}, 14, False),
        ("compacted", {"cleanup.policy": "compact"}, 14, False),
    ],
)
async def test_the_effective_retention_counts(client, caplog, topic, config, days, warns):
    await client.admin.create_topic(topic, config=config)
    async with client.producer() as producer:
        await producer.send(topic, b"", b"key", delay_s=days * DAY_S)
    assert (WARNING in caplog.text) == warns


@pytest.mark.parametrize("method", ["send", "send_nowait"])
@pytest.mark.parametrize("is_transaction", [False, True])
def test_the_first_job_of_a_new_topic(node, caplog, method, is_transaction):
    with (
        sync.connect(node.servers) as client,
        client.transaction("id") if is_transaction else client.producer() as sender,
    ):
        getattr(sender, method)(f"{method}-{is_transaction}", b"", delay_s=14 * DAY_S)
    assert WARNING in caplog.text


async def test_a_retry_counts_from_the_jobs_timestamp(client, caplog):
    async with client.producer() as producer:
        await producer.send("retried", b"", timestamp_ms=client.cluster.clock.now_ms() - 5_000 * DAY_S)
    async with client.queue("retried", group="retriers") as queue:
        await (await anext(aiter(queue))).retry(delay_s=3 * DAY_S)
    assert WARNING in caplog.text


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
    assert WARNING in subprocess.run(command, input="x\n", capture_output=True, text=True, check=True).stderr


async def test_http(node, client):
    async def post(path, **body):
        async with (
            ClientSession() as session,
            session.post(f"http://{next(iter(node.servers))}/v1/queues/web{path}", json=body) as response,
        ):
            assert response.status == 200
            return await response.json()

    assert "warning" not in (await post("", value={"data": 1}))[0]
    assert WARNING in (await post("", value={"data": 2}, delay_s=14 * DAY_S))[0]["warning"]
    (job,) = (await post("/groups/web/leases", wait_s=60))["jobs"]
    assert (
        WARNING
        in (await post("/groups/web/leases/settle", retry=[{"lease": job["lease"], "delay_s": 14 * DAY_S}]))["warning"]
    )
    await client.admin.delete_records("web", {0: 2})
    await post("", value={"data": 3})
    assert "Up to 2 jobs of web were deleted" in (await post("/groups/web/leases", wait_s=60))["warning"]
    assert "warning" not in await post("/groups/web/leases")


async def test_a_group_that_was_behind_removed_tombstones(node, client, caplog):
    await client.admin.create_topic("table", config={"cleanup.policy": "compact"})
    async with client.producer() as producer:
        for _ in range(3):
            await producer.send("table", b"", b"key")
    node.on("table", lambda replica: replica.log.removals.raise_to(2))
    for group, offset in (("current", 2), ("behind", 1)):
        await client.admin.set_offsets(group, {("table", 0): offset})
    async with client.consumer("table", group="current") as current:
        await anext(aiter(current))
        async with client.consumer("table", group="behind"):
            await until(lambda: "behind may have missed tombstones in table-0" in caplog.text)
    assert "current may have" not in caplog.text
