"""`ottla queue dead --retry` delivers each dead job once."""

import asyncio
import json
from unittest.mock import AsyncMock
from urllib.request import urlopen

import pytest

from ottla.cli.main import run
from ottla.client import ConsumerRecord, connect, dead_letters
from ottla.client.administration.queues import DeadLetterDescription
from ottla.client.errors import NotAuthorized
from ottla.client.testing import cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import REASON_LOST
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


def letter(acquisition, reason, offset, job=7):
    stored = ConsumerRecord("dlq.t", 0, offset, offset, None, None, ())
    return DeadLetterDescription("t", 0, job, reason, 1, stored, acquisition)


async def work(servers, group, new, rejected):
    """Send a job, and work until all jobs are done or dead. Returns their values, sorted."""
    values, has_begun = [], asyncio.Event()

    async def handle(job):
        values.append(job.value)
        has_begun.set()
        if job.value in rejected:
            await job.reject("no address")

    async def is_unfinished():
        partitions = (await client.admin.describe_queue("mails", group)).partitions
        return any(each.waiting or each.held or each.dying for each in partitions)

    async with asyncio.timeout(120), connect(servers) as client, client.producer(value=str) as producer:
        await producer.send("mails", new)
        async with client.queue("mails", group=group, value=str) as queue:
            working = asyncio.create_task(queue.run(handle))
            await has_begun.wait()
            while await is_unfinished():
                await asyncio.sleep(0.02)
            queue.stop()
            await working
    return "".join(sorted(values))


def test_a_retry_does_not_repeat_the_jobs_of_an_earlier_one(capsys, monkeypatch):
    def dead(group, *options):
        capsys.readouterr()
        assert run(["queue", "dead", "mails", "-g", group, *options]) == 0
        return capsys.readouterr().out

    def listed(group):
        values = sorted(row["value"] for row in json.loads(dead(group, "-o", "json")))
        with urlopen(f"http://{servers.servers[0]}/v1/queues/mails/groups/{group}/dead-letters") as response:
            counted = {"topic": "dlq.mails", "count": len(values), "count_bound": "exact", "exact": True, "keys": {}}
            assert json.load(response).items() >= counted.items()
        assert shown("queue", "show", "mails", "-g", group)["dead_letters"] == len(values)
        assert shown("group", "show", group)["dead_letters"] == {"mails": len(values)}
        assert [row["dead_letters"] for row in shown("queue", "ls") if row["group"] == group] == [len(values)]
        return values

    def shown(*command):
        assert run([*command, "-o", "json"]) == 0
        return json.loads(capsys.readouterr().out)

    monkeypatch.setattr(dead_letters, "JOBS_PER_REQUEST", 1)
    with cluster(1) as servers:
        monkeypatch.setenv("OTTLA_SERVERS", servers.servers[0])
        assert run(["topic", "create", "mails", "--partitions", "1"]) == 0
        assert asyncio.run(work(servers, "audit", "a", rejected="a")) == "a"
        assert asyncio.run(work(servers, "senders", "b", rejected="ab")) == "ab"
        for options in ([], ["--retry", "-y"]):
            assert run(["queue", "dead", "mail", "-g", "senders", *options]) == 3
            assert "no topic mail" in capsys.readouterr().err
        dead("senders", "--retry", "-y")
        assert (listed("senders"), listed("audit")) == ([], ["a"])
        assert asyncio.run(work(servers, "senders", "c", rejected="b")) == "abc"
        assert listed("senders") == ["b"]
        dead("senders", "--retry", "-y")
        assert asyncio.run(work(servers, "senders", "d", rejected="")) == "bd"


@pytest.mark.parametrize(("groups", "is_resent"), [("senders", True), ("senders,audit", False)])
async def test_a_trimmed_job_is_sent_again_only_for_the_sole_retention_group(groups, is_resent):
    with cluster(1) as servers:
        async with connect(servers) as client, client.producer() as producer:
            await client.admin.create_topic("mails", 2, config={"retention.groups": groups})
            await producer.send("mails", b"a", b"key", [("trace", b"7")], 1)
            async with client.queue("mails", group="senders") as queue:
                await (await anext(aiter(queue))).reject("no address")
            while not await client.admin.list_dead_letters("mails", "senders"):
                await asyncio.sleep(0.02)
            trim = ["topic", "trim", "mails", "--to", "end", "-y", "--servers", servers.servers[0]]
            assert await asyncio.to_thread(run, trim) == 0
            first, second = [await client.admin.retry_dead_letters("mails", "senders") for _ in range(2)]
            assert (first.retried, first.deleted, second.retried) == (is_resent, not is_resent, 0)
            async with client.consumer("mails", start="earliest") as consumer:
                found = [(it.partition, it.key, it.value, [*it.headers]) async for it in consumer.read_to_end()]
            assert found == [(1, b"key", b"a", [("trace", b"7")])] * is_resent


@pytest.mark.parametrize(
    ("results", "offset"),
    [
        ("NONE INVALID_RECORD_STATE NONE", 3),
        ("NONE GROUP_ID_NOT_FOUND NONE", 1),
        ("OFFSET_OUT_OF_RANGE NONE OFFSET_OUT_OF_RANGE", 2),
    ],
)
def test_a_dead_letter_stays_listed_while_its_retry_can_succeed(results, offset):
    letters = [letter(1, "", number, job=number) for number in range(3)]
    codes = {(0, number): ErrorCode[name] for number, name in enumerate(results.split())}
    assert dead_letters.offsets_after_retry(letters, codes) == {("dlq.t", 0): offset}


async def test_a_user_who_cannot_record_retries_is_told_the_grant(capsys, monkeypatch):
    refused = NotAuthorized(ErrorCode.GROUP_AUTHORIZATION_FAILED, "refused")
    monkeypatch.setattr(dead_letters, "retry_marks", AsyncMock(side_effect=refused))
    assert await dead_letters.QueueDeadJobs(None, "mails", "senders", print)._retried("dlq.mails") == {}
    assert "ottla acl grant USER read group:senders:mails-retried" in capsys.readouterr().out
    with pytest.raises(NotAuthorized):  # a program reads no warnings
        await dead_letters.QueueDeadJobs(None, "mails", "senders")._retried("dlq.mails")


def test_of_two_dead_letters_of_a_job_the_one_with_the_reason_is_shown():
    twice = [letter(1, "no address", 0), letter(1, REASON_LOST, 1)]
    assert dead_letters.newest_of_each_job(twice) == twice[:1]
    assert dead_letters.newest_of_each_job([*twice, letter(2, REASON_LOST, 2)]) == [letter(2, REASON_LOST, 2)]


def test_a_job_that_compaction_has_removed_is_not_counted_as_retried(capsys):
    async def kill_jobs():
        async with connect(servers) as client, client.producer() as producer:
            await client.admin.create_topic("mails", 2, config={"cleanup.policy": "compact", "segment.ms": 1})
            for key, partition in (b"ann", 0), (b"bob", 0), (b"eve", 1):
                await producer.send("mails", b"first", key=key, partition=partition)
            async with client.queue("mails", group="senders") as queue:
                for _ in range(3):
                    await (await queue.take()).reject("no address")

            async def are_dead():
                found = await client.admin.list_dead_letters("mails", "senders")
                return len(found) == 3 and not (await client.admin.describe_queue("mails", "senders")).dying

            async def is_compacted():
                await producer.send("mails", b"later", key=b"bob", partition=0)
                async with client.consumer("mails") as consumer:
                    return (b"bob", b"first") not in [(it.key, it.value) async for it in consumer.read_to_end()]

            await until(are_dead)
            await until(is_compacted, interval_s=0.05)

    with cluster(1, log_cleaner_backoff_ms=50) as servers:
        asyncio.run(kill_jobs())
        command = ["queue", "dead", "mails", "-g", "senders", "--servers", servers.servers[0]]
        assert run([*command, "--retry", "-y"]) == 1
        printed = capsys.readouterr().err
        assert "2 jobs can be taken again" in printed
        assert "1 record of mails had been deleted" in printed
