"""A scrub finds replicas that would give consumers something else, and no others."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from unittest import mock

import pytest

from ottla.broker.replication.absent_replicas import AbsentReplicas
from ottla.broker.scrub import scrub_steps
from ottla.broker.scrub.scrubber import Scrubber
from ottla.client.administration import scrub as client_scrub
from ottla.client.client import connect
from ottla.client.errors import NotAuthorized
from ottla.log.model import Offset, ProducerId
from ottla.protocol.scrub import PartitionScrub
from tests.helpers.diagnosis import examine

from .absent_replicas import LIVE, Scene, parts, play, replica_on
from .world import Member

pytestmark = pytest.mark.slow

PLAIN = {"segment.bytes": 2000}


async def scrubbed(scene: Scene) -> PartitionScrub:
    [result] = await scene.client.admin.scrub_topic("t")
    return result


def statuses(scene: Scene, result: PartitionScrub) -> list[str]:
    by_node = {replica.node: replica.status for replica in result.replicas}
    return [by_node[scene.ids[member.host]] for member in scene.members if scene.ids[member.host] in by_node]


async def is_repaired(scene: Scene, member: Member) -> None:
    await scene.cluster.until(lambda: len(parts(member).logs.quarantined) == 1, "set aside")
    await asyncio.sleep(2)
    await scene.cluster.until(scene.cluster.in_sync, "in sync")
    assert (await scrubbed(scene)).is_sound


async def outrun_unnoticed(scene: Scene, away: Member) -> None:
    """Leave a replica as version 0.2.0 did."""
    with mock.patch.object(AbsentReplicas, "notice_for", return_value=None):
        await scene.outrun(lambda: scene.cluster.kill(away.host))
        await scene.nodes(lambda: scene.cluster.start(away.host))
        await scene.cluster.until(scene.cluster.in_sync, "in sync")


@pytest.mark.parametrize("leads", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_deleted_key_and_an_aborted_record_on_one_replica_are_found_and_removed(leads: bool) -> None:
    async def story(scene: Scene) -> None:
        away = scene.members[2]
        await outrun_unnoticed(scene, away)
        if leads:
            await scene.lead(away)
        result = await scrubbed(scene)
        assert statuses(scene, result) == ["sound", "sound", "damaged"]
        assert (result.compared_by, result.start_offset) == ("keys", 0)
        await is_repaired(scene, away)
        await scene.lead(away)
        assert await scene.table() == LIVE

    play(story)


def forgets_aborts(member: Member) -> None:
    for segment in replica_on(member).log.segments:
        segment.aborted.reset()


def awaits_a_marker(member: Member) -> None:
    replica_on(member).log._producers.transactions.begin(ProducerId(next(iter(producers(member)))), Offset(0))


def producers(member: Member) -> Any:
    return replica_on(member).log._producers._producers


def loses_its_start(member: Member) -> None:
    replica_on(member).log.detach_first(3)


@pytest.mark.parametrize(
    ("harm", "words"),
    [(forgets_aborts, "aborted transactions"), (awaits_a_marker, "has ended on"), (loses_its_start, "records below")],
)
def test_what_no_crc_shows_is_found(harm: Callable[[Member], None], words: str) -> None:
    async def story(scene: Scene) -> None:
        victim = scene.members[1]
        await scene.outrun(lambda: None)
        sound = await scrubbed(scene)
        assert (sound.is_sound, sound.compared_by) == (True, "batches")
        assert {each.read_bytes for each in sound.replicas} == {replica_on(victim).log.size_bytes}
        await scene.nodes(lambda: harm(victim))
        with mock.patch.object(Scrubber, "scrub_one", mock.AsyncMock(return_value=0)):  # only the comparison
            result = await scrubbed(scene)
        assert statuses(scene, result) == ["sound", "damaged", "sound"]
        assert any(words in each.problem for each in result.replicas)
        await is_repaired(scene, victim)

    play(story, config=PLAIN)


def test_without_a_majority_nothing_is_changed_and_the_difference_is_reported() -> None:
    async def story(scene: Scene) -> None:
        first, second, third = scene.members
        await outrun_unnoticed(scene, third)
        await scene.nodes(lambda: scene.cluster.stop(second.host))
        await asyncio.sleep(1)
        result = await scrubbed(scene)
        assert statuses(scene, result) == ["differs", "unchecked", "differs"]
        await asyncio.sleep(5)
        for member in (first, third):
            assert not parts(member).manager.offline
            assert not parts(member).logs.quarantined
            assert parts(member).storage.scrub_steps.differing() == ["t-0"]
        findings = examine(await scene.client.admin.describe_cluster(), ())
        assert sum("another replica of t-0" in str(finding) for finding in findings) == 2
        await scene.nodes(lambda: scene.cluster.start(second.host))
        await scene.cluster.until(scene.cluster.in_sync, "in sync")
        assert statuses(scene, await scrubbed(scene)) == ["sound", "sound", "damaged"]
        await is_repaired(scene, third)
        assert not any(parts(member).storage.scrub_steps.differing() for member in scene.members)

    play(story)


def test_replicas_that_lack_records_do_not_outvote_the_one_that_has_them() -> None:
    async def story(scene: Scene) -> None:
        await scene.fill(20, key=None)
        for member in scene.members[1:]:
            await scene.nodes(lambda member=member: loses_its_start(member))
        assert statuses(scene, await scrubbed(scene)) == ["differs"] * 3

    play(story, config=PLAIN)


@pytest.mark.parametrize("victim", [0, 1], ids=["leader", "follower"])
def test_changed_bytes_are_reported(victim: int) -> None:
    async def story(scene: Scene) -> None:
        member = scene.members[victim]
        await scene.fill(10, key=None)
        member.storage.rot(replica_on(member).log.segments[0].path, 200, 4)
        assert statuses(scene, await scrubbed(scene))[victim] == "damaged"
        await is_repaired(scene, member)

    play(story, config=PLAIN)


def test_a_scrub_outlasts_all_timeouts_and_a_change_of_the_leader() -> None:
    scrub_one = Scrubber.scrub_one

    async def slowly(scrubber: Scrubber, replica: Any) -> int:
        await asyncio.sleep(scrub_steps.ABANDONED_S + client_scrub.TIMEOUT_S)
        return await scrub_one(scrubber, replica)

    async def story(scene: Scene) -> None:
        await scene.fill(10, key=None)
        with mock.patch.object(Scrubber, "scrub_one", slowly):
            scrub = asyncio.create_task(scrubbed(scene))
            await asyncio.sleep(3)
            await scene.lead(scene.members[1])
            assert (await scrub).is_sound

    play(story, config=PLAIN)


def test_the_periodic_scrub_compares_on_nodes_that_restart_more_often() -> None:
    async def story(scene: Scene) -> None:
        away = scene.members[2]
        with mock.patch("ottla.broker.scrub.scrubber.is_due", return_value=False):
            await outrun_unnoticed(scene, away)
        for _ in range(12):
            await asyncio.sleep(14)  # the scrubber looks every 6 s, and its second look must not meet the stop
            if parts(away).logs.quarantined:
                break
            for member in scene.members:
                await scene.nodes(lambda member=member: scene.cluster.stop(member.host))
                await scene.nodes(lambda member=member: scene.cluster.start(member.host))
                await scene.cluster.until(scene.cluster.in_sync, "in sync")
        await is_repaired(scene, away)

    play(story, settings={"log_scrub_interval_ms": 60_000})


def test_a_slow_comparison_holds_compaction_and_then_releases_it() -> None:
    read = scrub_steps.ScrubSteps._read

    async def story(scene: Scene) -> None:
        slow = parts(scene.members[1])

        async def slowly(steps: scrub_steps.ScrubSteps, *arguments: Any) -> int:
            await asyncio.sleep(2 * scrub_steps.ABANDONED_S if steps is slow.storage.scrub_steps else 0)
            return await read(steps, *arguments)

        await scene.fill(5)
        with mock.patch.object(scrub_steps.ScrubSteps, "_read", slowly):
            scrub = asyncio.create_task(scrubbed(scene))
            await scene.fill(10)
            assert (await scrub).is_sound
        cleanings = slow.storage.log_cleaner.tally.cleanings
        await scene.cluster.until(lambda: slow.storage.log_cleaner.tally.cleanings > cleanings, "compacted", 5)

    play(story)


def test_replicas_that_were_compacted_differently_under_an_earlier_policy_are_sound() -> None:
    async def story(scene: Scene) -> None:
        parts(scene.members[1]).storage.log_cleaner._must_rest = lambda: True
        await scene.outrun(lambda: None)
        await scene.client.admin.alter_topic_config("t", {"cleanup.policy": "delete"})
        await asyncio.sleep(1)
        result = await scrubbed(scene)
        assert (result.is_sound, result.compared_by) == (True, "keys")

    play(story, ends_equal=False)


def test_with_permissions_only_who_may_alter_the_cluster_scrubs() -> None:
    password = "a long password"

    async def story(scene: Scene) -> None:
        admin, servers = scene.client.admin, scene.cluster.servers
        await scene.fill(3)
        await admin.add_user("admin", password, is_super=True)
        await admin.add_user("reader", password)
        await admin.grant("reader", "describe", "topic:t")
        await admin.grant("reader", "describe", "cluster")
        await admin.set_security_mode("on", plain_text=True)
        await asyncio.sleep(1)
        async with connect(servers, user="admin", password=password) as client:
            [result] = await client.admin.scrub_topic("t")
            assert (result.is_sound, result.compared_by) == (True, "keys")
        async with connect(servers, user="reader", password=password) as client:
            with pytest.raises(NotAuthorized):
                await client.admin.scrub_topic("t")

    play(story, secured=True)


FAST = {"segment.bytes": 1500, "delete.retention.ms": 200, "min.cleanable.dirty.ratio": 0.01}
POLICIES = {
    "compact": {"cleanup.policy": "compact"},
    "compact,delete": {"cleanup.policy": "compact,delete", "retention.ms": 2000},
    "time": {"retention.ms": 1000},
    "size": {"retention.bytes": 5000},
    "tiered": {"remote.storage.enable": "true", "local.retention.ms": 500},
}


@pytest.mark.parametrize("seed", range(1))
@pytest.mark.parametrize(
    "policy",
    [pytest.param(each, marks=pytest.mark.nightly) if each not in ("compact", "time") else each for each in POLICIES],
)
def test_no_alarm_while_records_are_written_aborted_compacted_and_deleted(policy: str, seed: int) -> None:
    async def write(scene: Scene, name: str) -> None:
        for number in range(60):
            with suppress(KeyError):
                async with scene.client.transaction(name) as transaction:
                    for key in (number % 7, number % 11):
                        await transaction.send("t", b"x" * 200 if number % 4 else None, key=b"%d" % key)
                        await asyncio.sleep(0.03)
                    if number % 3 == 0:
                        raise KeyError

    async def story(scene: Scene) -> None:
        writers = [asyncio.create_task(write(scene, name)) for name in "ab"]
        await scene.nodes(lambda: scene.cluster.slow_disk(scene.members[1].host, 0.01))
        while not all(writer.done() for writer in writers):
            await asyncio.sleep(0.23)
            result = await scrubbed(scene)
            assert result.is_sound, result
        await asyncio.gather(*writers)
        tally = parts(scene.members[0]).storage.log_cleaner.tally
        assert tally.cleanings or tally.deleted_segments

    settings = {"log_retention_check_interval_ms": 200, "log_cleaner_backoff_ms": 100}
    play(story, seed, config=FAST | POLICIES[policy], settings=settings, remote=policy == "tiered", ends_equal=False)
