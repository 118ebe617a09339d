"""Ordered queues and the rate of a group, on a cluster."""

import asyncio
import json
import signal
import sys
from collections import defaultdict
from subprocess import PIPE

import aiohttp
import pytest

import ottla.client as ottla
from ottla.cli.main import run
from ottla.client import dead_letters
from ottla.client.administration.configs import alter_group_configs
from ottla.client.administration.group_requests import send_to_coordinator
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from tests.helpers.polling import freeze, until

from .queues import client, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "servers"]  # fixtures


async def fill(client, topic, keys, partitions=1, **settings):
    await client.admin.create_topic(topic, partitions=partitions)
    await client.admin.set_queue(topic, **{"ordered": True, "retry_s": (0, 0), **settings})
    async with client.producer() as producer:
        await asyncio.gather(*(producer.send(topic, b"%d" % number, key=key) for number, key in enumerate(keys)))


async def lease(servers, topic, **body):
    url = f"http://{servers.servers[0]}/v1/queues/{topic}/groups/{topic}/leases"
    async with aiohttp.ClientSession() as session, session.post(url, json={"limit": 10, **body}) as response:
        return [job["offset"] for job in (await response.json())["jobs"]]


async def test_the_jobs_of_a_key_run_one_at_a_time_and_in_order_on_several_workers(client, servers):
    await fill(client, "in-order", [b"%d" % (number % 7) for number in range(140)], partitions=3)
    running, done, most = set(), defaultdict(list), []

    async def handle(job):
        if job.key in running:
            done[job.key].append("twice")
        running.add(job.key)
        most.append(len(running))
        await asyncio.sleep(0.001)
        running.discard(job.key)
        if int(job.value) % 10 == 0 and job.attempt == 1:
            raise ottla.Retry(delay_s=0.01)
        done[job.key].append(int(job.value))

    async with (
        ottla.connect(servers) as other,
        client.queue("in-order", group="in-order") as first,
        other.queue("in-order", group="in-order") as second,
    ):
        runs = asyncio.gather(first.run(handle), second.run(handle))
        await until(lambda: sum(map(len, done.values())) >= 140)
        first.stop()
        second.stop()
        await runs
    assert done == {b"%d" % key: list(range(key, 140, 7)) for key in range(7)}
    assert max(most) > 1


async def test_http_gets_one_job_of_a_key_and_the_command_names_the_keys_that_block(client, servers, capsys):
    await fill(client, "blocking", [b"ann", b"ann", b"bob", b"ann", None, None, b"bob"])
    assert await lease(servers, "blocking", wait_s=20) == [0, 2, 4, 5]
    command = ["queue", "show", "blocking", "-g", "blocking", "--servers", servers.servers[0]]
    assert await asyncio.to_thread(run, [*command, "-o", "json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert [(each["key"], each["offset"], each["blocked"]) for each in shown["keys"]] == [("ann", 0, 2), ("bob", 2, 1)]
    assert await asyncio.to_thread(run, command) == 0
    assert "ann" in capsys.readouterr().out

    assert await asyncio.to_thread(run, ["queue", "set", "-g", "blocking", "--unordered", *command[-2:]]) == 0
    assert await lease(servers, "blocking", wait_s=20) == [1, 3, 6]


async def test_retried_dead_jobs_run_in_their_order(client, servers):
    await fill(client, "revived", [b"ann"] * 4)
    command = ["queue", "dead", "revived", "-g", "revived", "--retry", "-y", "--servers", servers.servers[0]]
    async with client.queue("revived", group="revived") as queue:
        for _ in range(3):
            await (await queue.take()).reject("later")
        last = await queue.take()
        assert await asyncio.to_thread(run, command) == 0
        await last.ack()
        offsets = []
        for _ in range(3):
            async with await queue.take() as job:
                offsets.append(job.offset)
    assert offsets == [0, 1, 2]


async def test_a_retry_in_several_requests_begins_with_the_first_job(client, monkeypatch):
    revive, taken = dead_letters.revive_jobs, []

    async def revive_and_work(*arguments):
        results = await revive(*arguments)
        async with await queue.take() as job:
            taken.append(job.offset)
        return results

    monkeypatch.setattr(dead_letters, "JOBS_PER_REQUEST", 1)
    monkeypatch.setattr(dead_letters, "revive_jobs", revive_and_work)
    await fill(client, "in-parts", [b"ann"] * 4)
    async with client.queue("in-parts", group="in-parts") as queue:
        for _ in range(3):
            await (await queue.take()).reject("later")
        await (await queue.take()).ack()
        letters = await client.admin.list_dead_letters("in-parts", "in-parts")
        await dead_letters.QueueDeadJobs(client.cluster, "in-parts", "in-parts").retry(letters)  # as the command does
    assert taken == [0, 1, 2]


@pytest.mark.parametrize("ordered", [False, True])
async def test_a_group_of_kafkas_consumers_has_dead_letters_and_if_ordered_all_defaults(client, ordered, caplog):
    name = f"java-{ordered}"
    await fill(client, name, [b"ann"], ordered=ordered or None)
    join = ShareGroupHeartbeatRequest(name, "member", 0, None, (name,))
    assert not (await send_to_coordinator(client.cluster, name, join, ShareGroupHeartbeatResponse)).error
    await client.admin.list_topics(current=True)  # the coordinator has made the change, and other nodes may lack it
    configs = {each.name: each.value for each in await client.admin.group_config(name)}
    found = configs["share.auto.offset.reset"], configs["errors.deadletterqueue.topic.name"]
    assert found == ("earliest" if ordered else "latest", f"dlq.{name}")
    async with client.queue(name, group=name):
        assert "has no dead-letter topic" not in caplog.text
    await client.admin.list_topics(current=True)
    assert {each.name: each.value for each in await client.admin.group_config(name)} == configs


@pytest.mark.parametrize("chosen", [None, ""])
async def test_an_existing_group_gets_dead_letters_unless_they_are_turned_off(client, chosen):
    name, config = f"bare-{chosen}", "errors.deadletterqueue.topic.name"
    await fill(client, name, [b"ann"])
    async with client.queue(name, group=name):
        await alter_group_configs(client.cluster, name, {config: chosen})
    async with client.queue(name, group=name):
        await client.admin.list_topics(current=True)
    found = {each.name: each.value for each in await client.admin.group_config(name)}[config]
    assert found == ("" if chosen == "" else f"dlq.{name}")


async def test_a_worker_that_was_frozen_begins_no_job_that_another_has_finished(client, servers):
    await fill(client, "thaw", [], lock_s=1)
    program = (
        "import sys, ottla.client.sync as ottla\n"
        "with ottla.connect(sys.argv[1]) as client, client.queue('thaw', group='thaw') as queue:\n"
        "    queue.run(lambda job: print(job.value.decode(), flush=True))"
    )
    worker = await asyncio.create_subprocess_exec(sys.executable, "-c", program, servers.servers[0], stdout=PIPE)

    async def has(**counts):
        found = await client.admin.describe_queue("thaw", "thaw")
        return all(getattr(found, name) == count for name, count in counts.items())

    try:
        async with client.producer() as producer:
            await producer.send("thaw", b"first", key=b"ann")
            assert await worker.stdout.readline() == b"first\n"
            await until(lambda: has(held=0))
            freeze(worker.pid)
            await producer.send("thaw", b"old", key=b"ann")
            async with client.queue("thaw", group="thaw") as queue:
                await (await queue.take()).ack()
            worker.send_signal(signal.SIGCONT)
            await producer.send("thaw", b"new", key=b"ann")
            assert await worker.stdout.readline() == b"new\n"
    finally:
        worker.kill()
        await worker.wait()


async def test_a_rate_keeps_the_priorities_of_topics(client):
    await fill(client, "normal", [None] * 12)
    await fill(client, "urgent", [None] * 13, ordered=False, rate=50)
    async with client.queue("urgent", group="urgent") as queue:  # a partition that is being loaded seems empty
        await (await queue.take()).ack()
    topics = []
    async with client.queue(["urgent", "normal"], group="urgent") as queue:
        for _ in range(14):
            async with await queue.take() as job:
                topics.append(job.topic)
    assert topics == ["urgent"] * 12 + ["normal"] * 2


async def test_a_rate_holds_for_all_leaders_until_it_is_removed(client, servers):
    await fill(client, "limited", [b"%d" % number for number in range(9)], partitions=3, ordered=False, rate=0.001)
    async with client.queue("limited", group="limited") as queue:
        await queue.take()
        assert await lease(servers, "limited") == []
        assert (await client.admin.describe_queue("limited", "limited")).held == 1
        await client.admin.set_queue("limited", rate=0)
        assert len([await queue.take() for _ in range(8)]) == 8


async def test_a_request_that_does_not_wait_gets_the_job_of_a_free_slot(client, servers):
    await fill(client, "polled", [b"a", b"b", b"c"], ordered=False)
    assert await lease(servers, "polled", limit=1, wait_s=20) == [0]
    await client.admin.set_queue("polled", rate=0.001)
    for node in client.cluster.brokers:
        await client.admin.broker_config(node)  # the node responds when it has the change
    assert [await lease(servers, "polled", wait_s=0) for _ in range(2)] == [[1], []]


@pytest.mark.parametrize("setting", [{"rate": -1}, {"rate": float("nan")}, {"rate": "fast"}, {"ordered": "yes"}])
async def test_a_wrong_setting_is_refused(client, setting):
    with pytest.raises(ottla.ConfigError):
        await client.admin.set_queue("wrong", **setting)


async def test_an_ordered_queue_on_a_compacted_topic_is_refused(client):
    await client.admin.create_topic("compacted", partitions=1, config={"cleanup.policy": "compact"})
    await client.admin.set_queue("compacted", ordered=True)
    with pytest.raises(ottla.OttlaError, match=r"ottla topic set compacted cleanup\.policy=delete"):
        async with client.queue("compacted", group="compacted"):
            pass
