"""Keys on a cluster: their turns, limits, pauses and dead letters, through the SDK, HTTP and the commands."""

import asyncio
import json
from collections import Counter
from datetime import UTC, datetime

import aiohttp
import pytest

import ottla.client as ottla
from ottla.broker.share import log_reader
from ottla.cli.main import run
from ottla.client import dead_letters
from tests.helpers.polling import until

from .queues import client, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "servers"]  # fixtures


@pytest.fixture
def name(request):
    return request.node.name[5:35] + request.node.name.partition("[")[2].strip("]")


async def fill(client, topic, keys, value=b"", partitions=1, **settings):
    await client.admin.create_topic(topic, partitions=partitions, exist_ok=True)
    await client.admin.set_queue(topic, **settings)
    async with client.producer() as producer:
        await asyncio.gather(*(producer.send(topic, value, key=key) for key in keys))


async def call(servers, topic, path, body=None):
    url = f"http://{servers.servers[0]}/v1/queues/{topic}/groups/{topic}/{path}"
    async with (
        aiohttp.ClientSession() as session,
        session.request("GET" if body is None else "POST", url, json=body) as response,
    ):
        assert response.status == 200, await response.text()
        return await response.json()


async def lease(servers, topic, limit=10, wait_s=20):
    return (await call(servers, topic, "leases", {"limit": limit, "wait_s": wait_s}))["jobs"]


@pytest.fixture
def command(servers, capsys, name):
    async def type_(verb, *options):
        capsys.readouterr()
        topic = [] if verb == "set" else [name]
        assert (
            await asyncio.to_thread(run, ["queue", verb, *topic, "-g", name, *options, "--servers", servers.servers[0]])
            == 0
        )
        printed = capsys.readouterr()
        return printed.out if verb in ("show", "dead") else printed.err

    return type_


async def test_limits_and_pauses_of_keys_apply_to_http_workers_and_are_shown(client, servers, command, name):
    async def shown():
        keys = json.loads(await command("show", "-o", "json"))["keys"]
        assert all(each["oldest_s"] is not None for each in keys)
        return [(each["key"], each["waiting"], each["running"], each["reason"]) for each in keys]

    await fill(client, name, [b"ann"] * 6 + [b"b,o:b"] * 3 + [b"eve"] * 4)
    await command("set", "--key-concurrency", "2")
    await command("pause", "--key", "b,o:b")
    jobs = await lease(servers, name)
    assert [job["offset"] for job in jobs] == [0, 1, 9, 10]
    retries = [{"lease": job["lease"], "delay_s": 600, "whole_key": True} for job in jobs[2:]]
    assert await call(servers, name, "leases/settle", {"retry": retries}) == {"lost": []}
    assert await shown() == [("ann", 4, 2, "concurrency"), ("eve", 4, 0, "postponed"), ("b,o:b", 3, 0, "paused")]
    assert await client.admin.pause_queue(name, name, paused=False, key=b"b,o:b")
    assert [job["offset"] for job in await lease(servers, name)] == [6, 7]


async def test_a_postponement_shows_its_end_and_is_ended_by_resume(client, servers, command, name):
    key = "long" * 50
    await fill(client, name, [key.encode()] * 3, partitions=3)
    [job] = await lease(servers, name, limit=1)
    await call(
        servers, name, "leases/settle", {"retry": [{"lease": job["lease"], "delay_s": 86_400, "whole_key": True}]}
    )
    [row] = json.loads(await command("show", "-o", "json"))["keys"]
    assert row["postponed_ms"] >= (await client.admin.describe_queue(name, name)).oldest_ms + 86_400_000
    until_text = datetime.fromtimestamp(row["postponed_ms"] // 1000, UTC).isoformat()
    assert f"postponed until {until_text}" in await command("show")
    assert "neither paused nor postponed" in await command("resume", "--key", "other")
    assert "are delivered again" in await command("resume", "--key", key)
    assert [(job["offset"], job["attempt"]) for job in await lease(servers, name)] == [(0, 2), (1, 1), (2, 1)]
    assert not await client.admin.pause_queue(name, name, paused=False, key=key)


async def test_a_pause_warns_of_a_key_without_jobs_and_all_paused_keys_are_listed(client, command, name):
    await fill(client, name, [b"%d" % number for number in range(12)] * 2 + [b"huge"], partitions=3)
    async with client.queue(name, group=name):
        assert "no waiting job with the key 'hgue'" in await command("pause", "--key", "hgue")
        assert "Warning" not in await command("pause", "--key", "huge")
    keys = json.loads(await command("show", "-o", "json"))["keys"]
    assert [(each["key"], each["waiting"], each["reason"], each["offset"] is None) for each in keys[10:]] == [
        ("huge", 1, "paused", False),
        ("hgue", 0, "paused", True),
    ]
    assert "hgue" in await command("show")


async def test_a_handler_postpones_its_key(client, name):
    calls = []

    async def handle(job):
        calls.append((job.key, job.attempt))
        if job.key == b"raises":
            raise ottla.Retry(delay_s=600, whole_key=True)
        if job.key == b"calls":
            await job.retry(delay_s=600, counts=False, whole_key=True)

    await fill(client, name, [b"raises", b"calls"] * 5 + [b"fine"] * 5, key_concurrency=1)
    async with client.queue(name, group=name) as queue:
        await queue.run(handle, limit=7)
    assert Counter(calls) == {(b"raises", 1): 1, (b"calls", 1): 1, (b"fine", 1): 5}
    assert [each.reason for each in (await client.admin.describe_queue(name, name)).keys] == ["postponed"] * 2


async def test_a_response_that_is_cut_short_keeps_the_turns(client, servers, name):
    await fill(client, name, [b"large"] * 12, bytes(900_000))
    await fill(client, name, [b"small"])
    async with client.queue(name, group=name):

        async def is_scanned():
            return len((await client.admin.describe_queue(name, name)).keys) == 2

        await until(is_scanned)
    offsets = [job["offset"] for job in await lease(servers, name, limit=13)]
    assert 12 in offsets
    assert len(offsets) < 13


async def test_keys_at_different_places_of_the_log_do_not_read_a_batch_for_each_job(client, name, monkeypatch):
    def parse(reader, batch, real=log_reader.ShareLogReader._parse, **options):
        parsed.append(batch.base_offset)
        return real(reader, batch, **options)

    parsed, jobs = [], []
    monkeypatch.setattr(log_reader, "WINDOW_BYTES", 1)
    monkeypatch.setattr(log_reader, "EXCERPT_BYTES", 30_000)
    monkeypatch.setattr(log_reader.ShareLogReader, "_parse", parse)
    await fill(client, name, [], key_concurrency=1)
    async with client.producer(value=int, linger_ms=1_000) as producer:
        for number in range(600):
            producer.send_nowait(name, number, key=b"%d" % (number // 100))
            if number % 200 == 199:
                await producer.flush()
    async with client.queue(name, group=name, value=int) as queue:
        await queue.run(jobs.append, limit=600)
    assert sorted((job.offset, job.value) for job in jobs) == [(number, number) for number in range(600)]
    assert len(parsed) < 100


async def test_the_dead_letters_of_one_key_are_retried_once(client, servers, command, name, monkeypatch):
    async def dead_keys():
        keys = sorted(each.key.decode() for each in await client.admin.list_dead_letters(name, name))
        assert (await call(servers, name, "dead-letters"))["keys"] == Counter(keys)
        return "".join(keys)

    async def finish(count, how):
        async def is_written():
            return not (await client.admin.describe_queue(name, name)).dying

        keys = b""
        for _ in range(count):
            job = await queue.take()
            await getattr(job, how)()
            await until(is_written)
            keys += job.key
        return keys

    monkeypatch.setattr(dead_letters, "MARKED_KEYS_MAX", 1)
    await client.admin.create_topic(f"dlq.{name}", partitions=1)
    await fill(client, name, [b"a", b"b", b"c", b"b"])
    async with client.queue(name, group=name) as queue:
        await finish(4, "reject")
        assert [row["key"] for row in json.loads(await command("dead", "--key", "b", "-o", "json"))] == ["b", "b"]
        await command("dead", "--key", "b", "--retry", "-y")
        assert (await finish(2, "ack"), await dead_keys()) == (b"bb", "ac")
        assert (await client.admin.retry_dead_letters(name, name, key="b")).retried == 0
        with pytest.raises(ottla.ConfigError, match="retried singly"):
            await client.admin.retry_dead_letters(name, name, key="c")
        assert (await call(servers, name, "dead-letters/retry?key=a", {}))["retried"] == 1
        assert (await finish(1, "ack"), await dead_keys()) == (b"a", "c")
        await client.admin.pause_queue(name, name, key="c")
        await fill(client, name, [b"c"])
        assert [each["dead_letters"] for each in json.loads(await command("show", "-o", "json"))["keys"]] == [1]
    assert (await client.admin.retry_dead_letters(name, name)).retried == 1
    assert await dead_keys() == ""
