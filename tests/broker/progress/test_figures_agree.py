"""The SDK, the commands, REST and the metrics show the same figure, and say so if it is only a bound."""

import asyncio
import contextlib
import json

import aiohttp
import pytest

from ottla.cli.main import run
from ottla.client import connect
from ottla.client.reports import dead_letter_counts
from ottla.client.testing import cluster
from ottla.common.figures import exact
from ottla.streams import App, StepFailed
from ottla.streams.management import FailedApplications
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.reset import reset
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1, offsets_topic_num_partitions=1, log_cleaner_backoff_ms=200) as running:
        yield running


@pytest.fixture
async def client(servers):
    async with connect(servers) as connected:
        yield connected


@pytest.fixture
def get(servers):
    async def document(path):
        async with aiohttp.ClientSession() as http, http.get(f"http://{servers.servers[0]}{path}") as response:
            return await (response.text() if path == "/metrics" else response.json())

    return document


@pytest.fixture
def command(servers, capsys):
    async def shown(line):
        capsys.readouterr()
        assert await asyncio.to_thread(run, [*line.split(), "--servers", ",".join(servers)]) == 0
        out = capsys.readouterr().out
        return json.loads(out) if "-o json" in line else out

    return shown


async def becomes(expected, read):
    async def wrapped():
        return [await read()]

    await until(wrapped, accept=lambda found: found == [expected])


def figure(document, name):
    return document[name], document[f"{name}_bound"]


async def test_markers_and_aborted_records_are_not_counted(client, get, command):
    for number in range(11):
        with contextlib.suppress(KeyError):
            async with client.transaction("payer") as transaction:
                await transaction.send("payments", b"x")
                if number == 4:
                    await transaction.flush()
                    raise KeyError

    async def listed():
        return [figure(row, "records") for row in (await get("/v1/topics?match=payments"))["topics"]]

    async def lag():
        return figure(await get("/v1/groups/books"), "lag")

    async def described():
        topic = await client.admin.describe_topic("payments")
        return topic.partitions[0].end_offset, topic.records

    await becomes((22, exact(10)), described)
    await becomes([(10, "exact")], listed)
    page = await get("/v1/topics/payments")
    assert figure(page, "records") == figure(page["partitions"][0], "records") == (10, "exact")
    assert figure(await command("topic show payments -o json"), "records") == (10, "exact")
    for offset, unread in ((0, 10), (3, 8), (21, 0)):
        await client.admin.set_offsets("books", {("payments", 0): offset})
        await becomes((unread, "exact"), lag)
    await client.admin.delete_records("payments", {0: 4})
    await becomes([(8, "exact")], listed)


async def test_the_count_of_a_compacted_topic_is_an_upper_bound(client, get):
    config = {"cleanup.policy": "compact", "segment.ms": 100, "min.cleanable.dirty.ratio": 0}
    await client.admin.create_topic("prices", config=config)

    async def write_and_count():
        await producer.send("prices", b"1", key=b"tea")
        return (await client.admin.describe_topic("prices")).records

    async def bounds():
        return [row["records_bound"] for row in (await get("/v1/topics?match=prices"))["topics"]]

    async with client.producer() as producer:
        await until(write_and_count, accept=lambda found: found.bound == "at-most")
    await becomes(["at-most"], bounds)


async def test_a_queue_has_one_number_of_dead_letters_and_none_after_a_retry(client, get, command, monkeypatch):
    async def everywhere():
        (progress,) = (await client.admin.list_progress("mails")).progress
        (row,) = (it for it in (await get("/v1/topics/mails"))["groups"] if it["group"] == "senders")
        metric = 'ottla_queue_dead_letters{consumergroup="senders",topic="mails"} '
        samples = [it.removeprefix(metric) for it in (await get("/metrics")).splitlines() if it.startswith(metric)]
        return {
            (progress.dead_letters.value, progress.dead_letters.bound),
            figure(row, "dead"),
            figure(await get("/v1/queues/mails/groups/senders/dead-letters"), "count"),
            figure(await command("queue show mails -g senders -o json"), "dead_letters"),
            (float(samples[0]) if samples else None, progress.dead_bound),
        }, len(row["warnings"])

    async def work(count, *, rejects):
        async with client.queue("mails", group="senders") as queue:
            for _ in range(count):
                job = await queue.take()
                await (job.reject("no address") if rejects else job.ack())

    async def is_measured():
        return (await get("/v1/topics/mails"))["groups"]

    async with client.producer() as producer:
        for _ in range(3):
            await producer.send("mails", b"x")
    await work(3, rejects=True)
    await until(is_measured)
    await becomes(({(3, "exact")}, 1), everywhere)
    await command("queue dead mails -g senders --retry -y")
    await work(3, rejects=True)
    await becomes(({(3, "exact")}, 1), everywhere)
    monkeypatch.setattr(dead_letter_counts, "EXACT_MAX", 2)
    await becomes(({(3, "at-most")}, 1), everywhere)
    assert "dead     at most 3\n" in await command("queue show mails -g senders")
    await command("queue dead mails -g senders --retry -y")
    await work(3, rejects=False)
    await becomes(({(0, "exact")}, 0), everywhere)


async def test_an_application_that_fails_on_its_first_record_has_lag_and_its_error(
    servers, client, get, command, tmp_path
):
    def program(parse):
        app = App("sums")
        app.stream("numbers", value=str).map(parse).map(str).to("parsed")
        return app

    def worker(parse):
        return ApplicationWorker(program(parse), ",".join(servers), None, str(tmp_path)).run()

    async def shown():
        found = await get("/v1/streams/sums")
        return found["state"], *figure(found, "lag")

    async def failed():
        return [(it.application, it.code) for it in await failures.read(client)]

    failures = FailedApplications()
    async with client.producer(value=str) as producer:
        for value in "x12":
            await producer.send("numbers", value)
    with pytest.raises(StepFailed):
        await worker(int)
    await becomes(("failed", 3, "exact"), shown)
    assert await failed() == [("sums", "OTTLA-STEP-FAILED")]
    (row,) = await command("streams ls -o json")
    assert (row["state"], row["lag"]) == ("failed", 3)
    assert "invalid literal" in row["failure"]["error"]
    assert "invalid literal" in await command("streams top sums")
    assert [it.lag for it in (await client.admin.list_progress("numbers")).progress] == [3]

    running = asyncio.create_task(worker(len))
    await becomes(("running", 0, "exact"), shown)
    running.cancel()
    await asyncio.wait([running])
    assert await failed() == [], "the start has removed the failure"

    async with client.producer(value=str) as producer:
        await producer.send("numbers", "y")
    with pytest.raises(StepFailed):
        await worker(int)
    await until(failed)
    await until(lambda: client.admin.describe_group("sums"), accept=lambda group: not group.members)
    await reset(client, program(int), "latest")
    assert await failed() == []


async def test_a_reset_of_one_input_removes_the_failure_and_keeps_the_registry(servers, client, tmp_path):
    app = App("halves")
    for topic in ("left", "right"):
        await client.admin.create_topic(topic)
        app.stream(topic, value=str).map(int).map(str).to("both")
    async with client.producer(value=str) as producer:
        await producer.send("left", "x")
    with pytest.raises(StepFailed):
        await ApplicationWorker(app, ",".join(servers), None, str(tmp_path)).run()
    assert await FailedApplications().read(client, ["halves"])
    await until(lambda: client.admin.describe_group("halves"), accept=lambda group: not group.members)
    assert "halves-roster" not in (await reset(client, app, "latest", ["left"])).deleted
    assert await FailedApplications().read(client, ["halves"]) == []
