"""`ottla doctor` names queues that need an operator."""

import asyncio

import pytest

from ottla.broker.diagnosis.queues import QueueGroup, queue_problems
from ottla.cli.cluster import doctor
from ottla.cli.main import run
from ottla.client import connect
from ottla.client.admin import Admin
from ottla.client.administration.queues import QueueDescription, QueuePartition
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


def found(age_h=0, **jobs):
    queue = QueueDescription("jobs", "workers", (QueuePartition(0, oldest_ms=1000 * HOUR_MS, **jobs),))
    return [each.text for each in queue_problems([QueueGroup("workers", {}, [queue], (1000 + age_h) * HOUR_MS)])]


def test_a_queue_that_is_worked_off_is_fine():
    assert found(waiting=5, held=2, age_h=3) == []
    assert found(waiting=5, age_h=0.5) == []
    assert found(waiting=5, blocked=5, delayed=1, age_h=3) == []


def test_what_needs_somebody_is_named():
    assert "cannot be written" in found(dying=1)[0]
    assert "No worker consumes jobs for workers: 5 jobs wait, one for 3 hours." in found(waiting=5, age_h=3)[0]
    assert "delayed" in found(delayed=20_000, is_stalled=True)[0]
    assert found(delayed=1_000_000) == []
    [stalled] = found(waiting=30_000, blocked=20_000, is_stalled=True, age_h=3)
    assert "so many keys with unfinished jobs" in stalled


@pytest.mark.parametrize(("counts", "expected"), [([1, 1, 0], 0), ([1] * 4, 1)])
async def test_a_dead_letter_that_is_being_written_is_no_problem(ottla_cluster, monkeypatch, counts, expected):
    async def describe_queue(admin, topic, group):
        return QueueDescription(topic, group, (QueuePartition(0, dying=next(dying)),))

    dying = iter(counts)
    monkeypatch.setattr("ottla.broker.http.program_states.DYING_PAUSES_S", (0,) * 3)
    async with connect(ottla_cluster.servers) as client:
        async with client.producer() as producer:
            await producer.send("jobs", b"one")
        async with client.queue("jobs", group="workers") as queue:
            await (await queue.take()).ack()
        monkeypatch.setattr(Admin, "describe_queue", describe_queue)
        assert sum(each.code == "OTTLA-QUEUE-STALLED" for each in await doctor.examine(client)) == expected
    assert next(dying, None) is None


async def test_the_advice_for_an_abandoned_queue_leaves_the_other_queues_of_its_group(ottla_cluster):
    async with connect(ottla_cluster) as client, client.producer() as producer:
        for topic in ("kept", "abandoned"):
            await client.admin.create_topic(topic, 1)
            await producer.send(topic, b"job")
        async with client.queue(["kept", "abandoned"], group="both") as queue:
            for job in [await queue.take(), await queue.take()]:
                await job.ack()
        await producer.send("abandoned", b"job", timestamp_ms=client.cluster.time.now_ms() - 2 * HOUR_MS)
        [then] = [each.remedy for each in await doctor.examine(client) if "for both" in each.text]
        command = [*then.partition(": ottla ")[2].split(), "-y", "--servers", *ottla_cluster]
        assert await asyncio.to_thread(run, command) == 0
        waiting = [(await client.admin.describe_queue(topic, "both")).waiting for topic in ("kept", "abandoned")]
        assert waiting == [0, 0]


async def test_the_remedy_for_dead_letters_leaves_those_of_other_groups(ottla_cluster):
    async def remedies():
        found = await doctor.examine(client)
        return {each.facts["group"]: each.remedy for each in found if each.code == "OTTLA-DEAD-LETTERS"}

    async def waiting_in(*groups):
        return (await remedies()).keys() == {*groups}

    async with connect(ottla_cluster) as client:
        async with client.producer() as producer:
            await producer.send("jobs", b"job")
        for group in ("mail", "bill"):
            async with client.queue("jobs", group=group) as queue:
                await (await queue.take()).reject("wrong")
        await until(lambda: waiting_in("mail", "bill"))
        command = [*(await remedies())["mail"].rpartition(": ottla ")[2].split(), "-y", "--servers", *ottla_cluster]
        assert await asyncio.to_thread(run, command) == 0
        await until(lambda: waiting_in("bill"))
        await client.admin.set_offsets("bill:jobs-retried", "earliest", topics="dlq.jobs")
        assert (await client.admin.describe_group("bill:jobs-retried")).progress.lag == 0, (
            "it would count those of mail"
        )
