"""History is recorded and read through failures, and each incident is in the timeline once."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ottla.broker.history import disk_forecast
from ottla.broker.history.series import MergedSeries
from ottla.client.client import connect
from ottla.protocol.history import Event, ReadEventsRequest, ReadSeriesRequest
from tests.helpers.diagnosis import examine, status_of

from .absent_replicas import Scene, parts, play
from .crashing_storage import CrashingStorage
from .world import Member

pytestmark = pytest.mark.slow


async def on(scene: Scene, member: Member, work: Callable[[Any], Awaitable[Any]]) -> Any:
    return await scene.cluster.loop.spawn(member.process, work(parts(member).history.queries))


async def events(scene: Scene, member: Member, *kinds: str) -> list[Event]:
    page = await on(scene, member, lambda queries: queries.events(ReadEventsRequest(0, 2**62, 500, kinds)))
    return page.events[::-1]


async def series(scene: Scene, member: Member, topic: str = "") -> MergedSeries:
    end_s = parts(member).history.queries.recorded_until_s()
    request = ReadSeriesRequest("topic" if topic else "node", topic, end_s - 900, 5, 180)
    return (await on(scene, member, lambda queries: queries.series(request, end_s)))[0]


async def records_in(scene: Scene, member: Member) -> float:
    return 5 * sum(filter(None, (await series(scene, member, "t")).series["records_in"]))


def summaries(found: list[Event]) -> list[str]:
    return [f"{event.kind} {event.resource}" for event in found]


def test_the_last_node_has_the_history_of_all(seed: int) -> None:
    async def story(scene: Scene) -> None:
        first, second, last = scene.members
        names = [f"n{scene.ids[each.host]}" for each in scene.members]
        await asyncio.sleep(10)
        await scene.fill(50)
        await asyncio.sleep(10)
        assert (await series(scene, last)).partial[-3:] == [False] * 3
        await scene.nodes(lambda: (scene.cluster.power_loss(first.host), scene.cluster.kill(second.host)))
        await asyncio.sleep(30)
        assert await records_in(scene, last) == pytest.approx(50, abs=0.5)
        assert (await series(scene, last)).partial[-3:] == [True] * 3
        [lost] = await events(scene, last, "quorum_lost")
        assert lost.text.endswith(f"cannot reach {' and '.join(sorted(names[:2]))}.")
        await scene.nodes(lambda: (scene.cluster.start(first.host), scene.cluster.start(second.host)))
        await scene.cluster.until_ready()
        await asyncio.sleep(15)
        for member in scene.members:
            assert await records_in(scene, member) == pytest.approx(50, abs=0.5)
            assert (
                summaries(await events(scene, member, "node_started")).count(f"node_started node:{names[1][1:]}") == 2
            )
        crashes = [it for it in await events(scene, first, "node_failed") if it.resource == f"node:{names[1][1:]}"]
        assert "ended without a shutdown" in crashes[0].text
        assert abs(crashes[0].time_ms - lost.time_ms) < 15_000
        assert summaries(await events(scene, first, "quorum_lost", "quorum_leader"))[-1] == "quorum_leader cluster"

    play(story, seed)


@pytest.mark.nightly
def test_history_outlives_the_replacement_of_every_disk(seed: int) -> None:
    async def story(scene: Scene) -> None:
        await asyncio.sleep(10)
        await scene.fill(20)
        await asyncio.sleep(10)
        for member in scene.members:
            await scene.nodes(lambda member=member: scene.cluster.kill(member.host))
            member.storage = CrashingStorage(seed)
            await scene.nodes(lambda member=member: scene.cluster.start(member.host))
            await scene.cluster.until_ready()
            await asyncio.sleep(120)
        assert await records_in(scene, scene.members[0]) == pytest.approx(20, abs=0.5)
        assert not (await series(scene, scene.members[0])).partial[-1]

    play(story, seed, ends_equal=False)


@pytest.mark.nightly
def test_each_incident_of_a_node_is_one_event(seed: int) -> None:
    async def story(scene: Scene) -> None:
        cluster = scene.cluster
        victim, _, witness = sorted(scene.members, key=lambda each: parts(each).quorum.is_leader)
        node = scene.ids[victim.host]
        await scene.client.admin.create_topic("single", partitions=3, replication=1)
        await asyncio.sleep(10)
        before = len(await events(scene, witness))
        for step in (cluster.pause, cluster.resume, cluster.stop, cluster.start, cluster.kill, cluster.start):
            await scene.nodes(lambda step=step: step(victim.host))
            await asyncio.sleep(70)
        found = (await events(scene, witness))[before:]
        assert [event.kind for event in found if event.resource == f"node:{node}"] == [
            *("node_stalled", "node_failed", "node_returned"),
            *("node_stopped", "node_started", "node_failed", "node_started"),
        ]
        of_partitions = [event for event in found if event.kind.startswith("partitions")]
        assert [event.kind for event in of_partitions] == ["partitions_offline", "partitions_online"] * 3
        assert of_partitions[0].text == f"1 partition has no leader, in single. Replicas: n{node}."
        assert sum(parts(victim).history._metrics.loop_lag.counts) > 0

    play(story, seed, ends_equal=False)


@pytest.mark.nightly
def test_a_demotion_and_its_end_are_events(seed: int) -> None:
    async def story(scene: Scene) -> None:
        victim, _, witness = sorted(scene.members, key=lambda each: parts(each).quorum.is_leader)
        await asyncio.sleep(30)
        await scene.nodes(lambda: scene.cluster.hang_syncs(victim.host))
        await scene.fill(200)
        await scene.nodes(scene.cluster.mend)
        await asyncio.sleep(400)
        kinds = [event.kind for event in await events(scene, witness, "node_demoted", "node_recovered")]
        assert kinds == ["node_demoted", "node_recovered"]

    play(story, seed, ends_equal=False)


def test_a_full_disk_is_an_event_and_loses_no_history(seed: int) -> None:
    async def story(scene: Scene) -> None:
        victim, witness, _ = scene.members
        await asyncio.sleep(10)
        for capacity in (10 << 20, None):
            victim.storage.capacity = capacity
            await asyncio.sleep(30)
            assert (await series(scene, witness)).partial[-6:] == [False] * 6
        assert [it.kind for it in await events(scene, witness) if "disk" in it.kind] == ["disk_full", "disk_recovered"]
        assert ("ottla_history_dropped", 0) in [(name, value) for name, _, value in parts(victim).history.gauges()]

    play(story, seed, ends_equal=False)


@pytest.mark.nightly
def test_a_node_says_when_its_disk_will_be_full_and_which_topics_fill_it(monkeypatch) -> None:
    monkeypatch.setattr(disk_forecast, "WINDOWS", ((1_800, 60),))
    monkeypatch.setattr(disk_forecast, "RECORDED_S_MIN", 400)
    monkeypatch.setattr(disk_forecast, "RENEW_S", 60)
    capacity, record_bytes = 50 << 30, 500_000

    async def story(scene: Scene) -> None:
        for member in scene.members:
            member.storage.capacity = capacity
        await scene.client.admin.create_topic("bounded", 1, config={"retention.ms": "86400000"})
        await scene.client.admin.create_topic("idle", 1)
        async with scene.client.producer(compression="none") as producer:
            for step in range(60):
                await producer.send("t", bytes(record_bytes // 5))
                await producer.send("bounded", bytes(record_bytes * 4 // 5))
                await asyncio.sleep(10)
                if step == 30:
                    assert parts(scene.members[0]).history.disks.forecast is None, "too little is recorded"
        cluster, per_day = await scene.client.admin.describe_cluster(), record_bytes * 8_640
        for node in cluster.nodes:
            forecast = node.details.disk_forecast
            assert forecast.days_left == pytest.approx(capacity / per_day, rel=0.2)
            assert [name for name, _ in forecast.topics] == ["t", "bounded"]
            assert forecast.topics[0][1] == pytest.approx(per_day / 5, rel=0.2)
        shown, findings = status_of(cluster, ()), examine(cluster)
        assert all(10 < row["disk_days_left"] < 15 for row in shown["nodes"])
        for texts in (shown["problems"], [f"{each.text} {each.remedy}" for each in findings]):
            assert sum("will be full in" in each and "topic set t retention.ms=" in each for each in texts) == 3
        [[sample]] = [each.samples for each in parts(scene.members[0]).history.disks.collect()]
        assert sample.labels == {"topics": "bounded,t"}

    play(story, config={"retention.ms": "-1"}, ends_equal=False)


def test_members_that_join_leave_and_time_out(seed: int) -> None:
    async def member(scene: Scene) -> None:
        async with (
            connect(scene.cluster.servers) as client,
            client.consumer("t", group="g") as it,
        ):
            async for _ in it:
                pass

    async def story(scene: Scene) -> None:
        loop = scene.cluster.loop
        leaving = asyncio.ensure_future(member(scene))
        await asyncio.sleep(10)
        leaving.cancel()
        await asyncio.sleep(10)
        loop.spawn("app#1", member(scene))
        await asyncio.sleep(10)
        loop.kill("app#1")
        await asyncio.sleep(70)
        texts = [event.text for event in await events(scene, scene.members[0], "rebalance")]
        assert [text.partition(") ")[2] for text in texts] == [
            "joined. The group has 1 member now.",
            "left. The group has no members now.",
            "joined. The group has 1 member now.",
            "timed out. The group has no members now.",
        ]
        assert all(text.startswith("ottla-python") for text in texts)

    play(story, seed, ends_equal=False)
