"""Dead letters are written whatever their size, and ``client.admin`` lists and retries them."""

import asyncio
import json
from functools import partial

import pytest

import ottla.client as ottla
from ottla.client import dead_letters as shared, sync
from ottla.client.testing import cluster
from tests.broker.http.record_requests import JSON, ask
from tests.helpers.polling import until

from .queues import client as client, put

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1, num_partitions=1) as running:
        yield running


async def reject(client, topic, count):
    """Reject some jobs, and return the dead letters that then wait."""

    async def listed():
        found = await client.admin.list_dead_letters(topic, topic)
        return len(found) == count and not (await client.admin.describe_queue(topic, topic)).dying and found

    async with client.queue(topic, group=topic) as queue:
        for _ in range(count):
            await (await queue.take()).reject("no address")
    return await until(listed)


async def test_a_retry_empties_the_list_and_later_lists_read_only_what_waits(client, servers, monkeypatch):
    await put(client, "mails", b"a", b"b", partitions=1)
    first = await reject(client, "mails", 2)
    assert sorted((*each[:5], each.value) for each in first) == [
        ("mails", 0, 0, "no address", 1, b"a"),
        ("mails", 0, 1, "no address", 1, b"b"),
    ]
    assert len(await client.admin.list_dead_letters("mails", "mails", limit=1)) == 1
    assert await client.admin.retry_dead_letters("mails", "mails") == (2, 0, 0, {})
    assert await client.admin.retry_dead_letters("mails", "mails") == (0, 0, 0, {})
    read_to_end, read = shared.Consumer.read_to_end, set()

    async def noted(consumer):
        async for record in read_to_end(consumer):
            read.add(record.offset)
            yield record

    monkeypatch.setattr(shared.Consumer, "read_to_end", noted)
    assert [each.acquisition for each in await reject(client, "mails", 2)] == [2, 2]
    assert read == {2, 3}

    def blocking():
        with sync.connect(servers) as other:
            return len(other.admin.list_dead_letters("mails", "mails")), other.admin.retry_dead_letters(
                "mails", "mails"
            )

    assert await asyncio.to_thread(blocking) == (2, (2, 0, 0, {}))


@pytest.mark.parametrize(
    ("topic", "size", "own_limit"), [("large", 2_000_000, None), ("almost", 1_048_450, None), ("limited", 5_000, 2_000)]
)
async def test_a_large_job_becomes_a_dead_letter(client, topic, size, own_limit):
    await client.admin.create_topic(topic, config={"max.message.bytes": 3_000_000} if topic == "large" else {})
    if own_limit:
        await client.admin.create_topic(f"dlq.{topic}", config={"max.message.bytes": own_limit})
    async with client.producer() as producer:
        await producer.send(topic, bytes(size))
    (letter,) = await reject(client, topic, 1)
    assert (letter.reason, len(letter.value or b"")) == ("no address", 0 if own_limit else size)
    assert ("ottla-incomplete" in dict(letter.record.headers)) == bool(own_limit)
    await client.admin.retry_dead_letters(topic, topic)
    async with client.queue(topic, group=topic) as queue:
        assert len((await queue.take()).value) == size


@pytest.mark.parametrize(
    ("owner", "path", "topic", "group", "headers"),
    [
        ("application", "streams", "dlq.streams-x", "x-retried", {"exception": "KeyError", "message": "id"}),
        ("connector", "connectors", "dlq.connect-x", "dlq.connect-x-retried", {"exception.message": "KeyError: id"}),
    ],
)
async def test_those_of_applications_and_connectors_are_listed(client, servers, owner, path, topic, group, headers):
    listed = partial(client.admin.list_dead_letters, **{owner: "x"})
    prefix = f"__{topic[4:-2]}.errors."
    about = {prefix + name: text.encode() for name, text in {"topic": "in", "offset": "7", **headers}.items()}
    async with client.producer() as producer:
        for value in (b"retried", b"waits"):
            await producer.send(topic, value, headers=about, partition=0)
    await client.admin.set_offsets(group, {(topic, 0): 1})
    assert [(each.topic, each.offset, each.reason, each.value) for each in await listed()] == [
        ("in", 7, "KeyError: id", b"waits")
    ]
    shown = json.loads(await asyncio.to_thread(ask, servers, f"/v1/{path}/x/dead-letters/records"))
    assert [(row["reason"], row["value"]) for row in shown["dead_letters"]] == [("KeyError: id", "waits")]


async def test_a_retry_over_http_says_if_there_are_more(client, servers, monkeypatch):
    await put(client, "web", b"a", b"b", b"c", partitions=1)
    await reject(client, "web", 3)
    monkeypatch.setattr("ottla.broker.http.rest.dead_letters.RETRIED_MAX", 2)
    retry = partial(asyncio.to_thread, ask, servers, "/v1/queues/web/groups/web/dead-letters/retry", b"", JSON)
    responses = [json.loads(await retry()) for _ in range(2)]
    assert [(each["retried"], each["more"]) for each in responses] == [(2, True), (1, False)]


async def test_chosen_jobs_are_retried_and_the_others_still_wait(client, servers, monkeypatch):
    await put(client, "chosen", *(b"%d" % number for number in range(5)), partitions=1)
    await reject(client, "chosen", 5)

    async def retry(*offsets):
        body = json.dumps({"jobs": [{"partition": 0, "offset": each} for each in offsets]}).encode()
        path = "/v1/queues/chosen/groups/chosen/dead-letters/records/retry"
        done = json.loads(await asyncio.to_thread(ask, servers, path, body, JSON))
        waiting = await client.admin.list_dead_letters("chosen", "chosen")
        return done["retried"], done["not_dead"], sorted(each.offset for each in waiting)

    letters = sorted(await client.admin.list_dead_letters("chosen", "chosen"), key=lambda each: each.record.offset)
    a, b, c, d, e = (each.offset for each in letters)
    monkeypatch.setattr(shared, "MARKED_KEYS_MAX", 2)
    assert await retry(b, d) == (2, 0, sorted([a, c, e]))
    assert await retry(b, 99) == (0, 2, sorted([a, c, e]))
    jobs = shared.QueueDeadJobs(client.cluster, "chosen", "chosen", jobs={(0, e)})
    with pytest.raises(ottla.ConfigError, match="retried singly"):
        await jobs.retry(await jobs.read())
    assert await retry(a) == (1, 0, sorted([c, e]))
    async with client.queue("chosen", group="chosen") as queue:
        assert sorted([(await queue.take()).offset for _ in range(3)]) == sorted([a, b, d])
    assert await client.admin.retry_dead_letters("chosen", "chosen") == (2, 0, 0, {})


@pytest.mark.parametrize("arguments", [{}, {"topic": "t"}, {"application": "a", "connector": "c"}, {"limit": 0}])
async def test_unclear_arguments_are_refused(client, arguments):
    with pytest.raises(ottla.ConfigError):
        await client.admin.list_dead_letters(**arguments)
