"""Each period of a schedule has exactly one job, whatever happens to its processes and to the nodes."""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.client import OttlaError, connect, schedule
from ottla.client.produce.transactional_id import TransactionalId

from .signals import as_client, check
from .undoing import run
from .world import EPOCH_S

pytestmark = pytest.mark.slow


def ticks(client, every=1, catch_up="1h", **options):
    options |= {"every": every, "catch_up": catch_up}
    return client.schedule("tick", "jobs", lambda period: int(period.timestamp()), value=int, **options)


async def sent(client):
    async with client.consumer("jobs", value=int) as consumer:
        return sorted([record.value async for record in consumer.read_to_end()])


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [0, 1])
def test_each_period_has_one_job(seed, monkeypatch):
    async def story(cluster):
        async def work():
            while True:  # as a supervisor does
                with suppress(OttlaError):
                    async with connect(cluster.servers) as client, ticks(client):
                        await asyncio.Event().wait()
                await asyncio.sleep(1)

        rng, loop = Random(seed), cluster.loop
        cluster.start_all()
        await cluster.until_ready()
        if not seed % 2:
            loop.skews_s |= {"w1": 3600.0, "w2": -3600.0}
        workers = {name: loop.spawn(name, work()) for name in ("w0#0", "w1#0", "w2#0")}
        await asyncio.sleep(10)
        for number, fault in enumerate(rng.sample(["kill", "pause", "deploy"] * 4 + ["node"] * 2, 14), 1):
            await asyncio.sleep(2 - loop.now % 1 + rng.random() * 0.03)  # often within a transaction
            if fault == "node":
                cluster.kill(host := rng.choice(cluster.hosts))
                await asyncio.sleep(8)
                cluster.start(host)
                await cluster.until_ready()
                continue
            for name in rng.sample(sorted(workers), rng.randint(1, 3)):
                if fault == "pause":
                    loop.stop_process(name)
                    loop.call_later(rng.random() * 5, loop.continue_process, name)
                    continue
                if fault == "kill":
                    loop.kill(name)
                    loop.network.process_died(name)
                else:
                    workers[name].cancel()
                del workers[name]
                workers[f"{name[:2]}#{number}"] = loop.spawn(f"{name[:2]}#{number}", work())
        end_s = EPOCH_S + loop.now
        await asyncio.sleep(40)
        found = await as_client(cluster, sent)
        assert found[-1] < EPOCH_S + loop.now + 3
        assert [each for each in found if each < end_s] == list(range(found[0], int(end_s) + 1))
        assert found[0] < EPOCH_S + 30

    if seed % 2:  # all processes compete for each period
        monkeypatch.setattr(schedule, "TAKEOVER_S", 0.002)
    check(story, seed)


def test_a_long_stop_is_reported_and_a_change_repeats_nothing(monkeypatch):
    async def story(cluster, client):
        async def for_a_while(**options):
            async with ticks(client, **options) as running:
                await asyncio.sleep(7 - cluster.loop.now % 1 + 0.5)
            return running.metrics()

        before = await for_a_while()
        await asyncio.sleep(30)
        after = await for_a_while(catch_up=10)
        found = await sent(client)
        assert (before.skipped, after.skipped, before.sent + after.sent) == (0, 20, len(found))
        assert found[-1] - found[0] + 1 == len(found) + 20
        await asyncio.sleep(30)
        assert (await for_a_while(every=7)).sent == 1
        async with ticks(client, every=7) as running:
            await client.admin.delete_topic("jobs.schedules")
            await cluster.until(lambda: running.metrics().sent, "a job")

    def note(text, *args, **_):
        logged.append(text % args)

    logged = []
    monkeypatch.setattr(schedule, "log", SimpleNamespace(warning=note, info=note))
    run(story)
    assert all(text in str(logged) for text in ("older than catch_up: 20.", "changes from", "was deleted"))


@pytest.mark.parametrize("intervals", [(2, 3), (1, 5)])
def test_two_definitions_of_a_rolling_deploy_both_get_their_jobs(intervals):
    async def story(cluster, client):
        async with ticks(client, intervals[0]), ticks(client, intervals[1]):
            start_s = int(EPOCH_S + cluster.loop.now) + 2
            await asyncio.sleep(70)
        expected = [each for each in range(start_s, start_s + 50) if not all(each % it for it in intervals)]
        assert [each for each in await sent(client) if start_s <= each < start_s + 50] == expected

    run(story)


def test_a_takeover_with_slow_markers_is_no_failure(monkeypatch):
    async def slowly(*arguments, **options):
        await asyncio.sleep(0.3)
        return await write(*arguments, **options)

    async def story(cluster, client):
        async def overtaken(self, *arguments, **options):
            if not rivals:
                rival = TransactionalId(client.cluster, self.name)
                rivals.append(asyncio.create_task(rival.begin(20_000, timeout_s=20)))
                await asyncio.sleep(0.1)
            await commit(self, *arguments, **options)

        commit, rivals = TransactionalId.commit, []
        monkeypatch.setattr(TransactionalId, "commit", overtaken)
        async with ticks(client) as running:
            await cluster.until(lambda: running.metrics().sent, "a job")
        await rivals[0]
        assert (warnings, running.metrics().failed) == ([], 0)

    warnings, write = [], MarkerSender._write
    monkeypatch.setattr(MarkerSender, "_write", slowly)
    monkeypatch.setattr(schedule, "log", SimpleNamespace(warning=lambda text, *args, **_: warnings.append(text % args)))
    run(story)


def test_a_failing_log_handler_does_not_end_a_schedule(monkeypatch, capsys):
    async def story(cluster, client):
        def job(_):
            if next(calls) == 1:
                raise LookupError("no job")
            return b"job"

        calls = count()
        async with client.schedule("tick", "jobs", job, every=1, catch_up="1h") as running:
            await cluster.until(lambda: running.metrics().sent, "a job")

    monkeypatch.setattr(schedule, "log", SimpleNamespace(warning=lambda *_, **__: 1 / 0))
    run(story)
    assert "no job" in capsys.readouterr().err
