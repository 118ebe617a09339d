"""No single mistake erases the remote store: deleted topics, copies of a cluster, and tiering that is turned off."""

import asyncio
import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.in_store import diverged_topics, own_location
from ottla.backup.nodes import Nodes
from ottla.backup.pending_deletions import chosen, pending_deletions, purge, resume
from ottla.backup.scheduled import back_up_and_prune
from ottla.backup.undelete import undelete
from ottla.broker.diagnosis.remote_store import remote_problems
from ottla.broker.remote import deletions
from ottla.broker.remote.claims import CLAIM_S, POLL_S
from ottla.broker.remote.scheduled_backups import BackupFailed
from ottla.cli.output import Output
from ottla.cli.remote.check import check_store
from ottla.cli.remote.deleted import show_deletions
from ottla.client.client import connect
from ottla.client.errors import OttlaError, TopicExists
from ottla.log.remote.deletion_notes import USED
from ottla.log.remote.lifecycle import PARTS_AT_ONCE
from ottla.log.remote_note import DeletionNote
from ottla.protocol.backups import Purged, PurgeRequest
from ottla.raft.metadata import remote_decisions, replay
from ottla.raft.metadata.image_codec import decode_image, encode_image

from .absent_replicas import parts as components_of
from .remote_store import StoreFaults
from .restoring import back_up, folder_of, lost, parts_in, restore_into, run_new, store_of, trim
from .tiered import CONFIG, SETTINGS, Tiered, run_tiered
from .world import CLIENT, SimulatedCluster, simulate

pytestmark = pytest.mark.slow

GRACE_S, DAY_S = 30, 10
DEFAULTS = {"remote_delete_grace_ms": None}
OFF = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}


@pytest.fixture(autouse=True)
def _short_days(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in (("DAY_MS", DAY_S), ("GRACE_MS", GRACE_S), ("OBJECTION_MS", GRACE_S)):
        monkeypatch.setattr(deletions, name, seconds * 1000)
    monkeypatch.setattr(deletions, "HELD_S", 2.0)


def run(story: Any, **options: Any) -> None:
    async def with_clients(t: Tiered) -> None:
        async with t.clients:
            await story(t)

    run_tiered(with_clients, settings=DEFAULTS, **options)


async def fill(t: Tiered, count: int = 30) -> dict[int, bytes]:
    """Write records, and return all that are uploaded."""
    await t.write(count)
    await t.until_offloaded()
    await asyncio.sleep(2)
    return {offset: value for offset, value in t.written.items() if offset < t.pointer.end_offset}


async def problems(t: Tiered) -> list[str]:
    nodes = (await t.client.admin.describe_cluster()).nodes
    stores = {node.details.node_id: node.details.remote for node in nodes if node.details}
    return [f"{each.text} {each.remedy}" for each in remote_problems(stores)]


async def until_empty(t: Tiered, seconds: float = GRACE_S + 10) -> None:
    await t.cluster.until(lambda: t.store.without_claims() == {"store-id"}, "empty", seconds)


async def restart_all(t: Tiered, disks: dict[str, Any] | None = None) -> None:
    for host in t.cluster.hosts:
        t.cluster.kill(host)
    for host, disk in (disks or {}).items():
        t.cluster.members[host].storage = disk.copy()
    t.cluster.start_all()
    await t.cluster.until(t.cluster.in_sync, "in sync")
    if disks:  # a client does not accept older metadata than it has seen
        t.client = await t.clients.enter_async_context(connect(t.cluster.servers))


def snapshot(t: Tiered) -> dict[str, Any]:
    return {host: member.storage.copy() for host, member in t.cluster.members.items()}


# --- deleted topics ---------------------------------------------------------------------------------------------------


def test_a_deleted_topic_is_listed_and_comes_back_after_a_restart_of_all_nodes(capsys: Any) -> None:
    async def story(t: Tiered) -> None:
        t.written = await fill(t)
        parts = parts_in(t.store.objects, folder_of(t))
        original, end = t.image().topics["t"].topic_id, t.pointer.end_offset
        await t.client.admin.delete_topic("t")
        await restart_all(t)
        await asyncio.sleep(GRACE_S / 2)
        show_deletions(await pending_deletions(t.client), Output.json)
        (row,) = json.loads(capsys.readouterr().out)
        size = sum(len(t.store.objects[name]) for name in parts)
        assert (row["topic"], row["reason"], row["parts"], row["size_bytes"]) == ("t", "deleted", len(parts), size)
        assert not (await check_store(t.client, False)).findings
        await undelete(t.client, "t")
        assert t.image().topics["t"].configs["retention.ms"] == "-1"
        origin = t.image().origins[t.image().topics["t"].topic_id]
        assert (origin.cluster_id, origin.topic_id, origin.forks) == (t.image().cluster_id, original, (end,))
        await fill(t)
        await asyncio.sleep(2 * GRACE_S)
        assert await t.read() == t.written
        assert (await pending_deletions(t.client), await problems(t)) == ([], [])
        await t.client.admin.delete_topic("t")
        await until_empty(t)

    run(story)


@pytest.mark.parametrize("step", ["_attach", "finish_topics"])
def test_an_interrupted_undelete_is_resumed_and_a_new_topic_keeps_its_name(step: str, monkeypatch: Any) -> None:
    async def fail(*arguments: Any) -> None:
        raise OttlaError("interrupted")

    async def story(t: Tiered) -> None:
        uploaded = await fill(t)
        await t.client.admin.delete_topic("t")
        await t.client.admin.create_topic("t", partitions=1, config=CONFIG)
        with pytest.raises(TopicExists) as refused:
            await undelete(t.client, "t")
        assert "--as" in refused.value.hint
        with monkeypatch.context() as patch, pytest.raises(OttlaError, match="interrupted"):  # noqa: PT012
            patch.setattr(f"ottla.backup.undelete.{step}", fail)
            await undelete(t.client, "t", "old")
        await undelete(t.client, "t", "old")
        await asyncio.sleep(GRACE_S + 5)
        assert await t.read(topic="old") == uploaded
        assert "restore.backup" not in t.image().topics["old"].configs

    run(story)


def test_without_its_details_a_topic_comes_back_by_its_id(monkeypatch: Any) -> None:
    monkeypatch.setattr(replay, "DELETED_TOPICS_LEVEL", 99)

    async def story(t: Tiered) -> None:
        uploaded, topic_id = await fill(t), t.image().topics["t"].topic_id
        await t.client.admin.delete_topic("t")
        await undelete(t.client, topic_id, "t")
        assert await t.read() == uploaded

    run(story)


def test_the_details_of_a_deleted_topic_are_in_snapshots_until_the_store_has_them() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        topic, pointer = t.image().topics["t"], t.pointer
        t.store.unreachable = set(t.cluster.hosts)
        await t.client.admin.delete_topic("t")
        await t.cluster.until(lambda: "t" not in t.image().topics, "deleted")
        assert decode_image(encode_image(t.image())).remote.deleted_details == {topic.topic_id: (topic, [(0, pointer)])}
        t.store.heal()
        await t.cluster.until(lambda: not t.image().remote.deleted_details, "noted")

    run(story)


def test_a_restore_names_a_topic_that_is_newer_than_its_backup(capsys: Any) -> None:
    found = {}

    async def old(t: Tiered) -> None:
        await t.client.admin.delete_topic("t")
        await back_up(t)
        await t.client.admin.create_topic("t", partitions=1, config=CONFIG)
        found.update(records=await fill(t), objects=t.store.objects)

    async def new(t: Tiered) -> None:
        await t.cluster.until(lambda: t.image().remote.store_id, "tiering")
        await restore_into(t)
        (folder,) = re.findall(r"undelete --as NAME -- (\S+)", capsys.readouterr().err)
        await undelete(t.client, folder, "t")
        assert await t.read() == found["records"]
        assert t.image().topics["t"].configs["retention.ms"] == "-1"

    run(old)
    run_new(new, found["objects"])


def test_a_topic_without_parts_is_referred_to_the_backups_and_a_silent_store_is_named() -> None:
    async def story(t: Tiered) -> None:
        await t.write(1)
        await t.client.admin.delete_topic("t")
        with pytest.raises(OttlaError) as refused:
            await undelete(t.client, "t")
        assert "ottla backup restore" in refused.value.hint
        t.store.faults = StoreFaults(hang=1.0)
        with pytest.raises(OttlaError, match="the remote store has failed"):
            await pending_deletions(t.client)

    run(story)


@pytest.mark.parametrize("how", ["purge", "cluster's delay"])
def test_a_purge_or_an_explicit_delay_deletes_before_the_grace_period_ends(how: str) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        if how != "purge":
            await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": 1_000})
        await t.client.admin.delete_topic("t")
        if how == "purge":
            await purge(t.client, await pending_deletions(t.client), is_forced=False)
        await until_empty(t, 0 if how == "purge" else 6)

    run(story)


@pytest.mark.parametrize("cause", ["a longer delay", "an objection"])
def test_a_deletion_that_is_already_noted_is_postponed_by(cause: str) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        parts, later_s = t.numbers(), 20
        await t.client.admin.delete_topic("t")
        await asyncio.sleep(later_s)
        (pending,) = await pending_deletions(t.client)
        if cause == "an objection":
            t.store.objects[f"{pending.name}{USED}{t.client.cluster.clock.now_ms()}"] = b""
        else:
            await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": (GRACE_S + later_s) * 1000})
        await asyncio.sleep(GRACE_S - 1)
        assert t.numbers() == parts
        await until_empty(t, 10)

    run(story)


def test_a_topic_that_reads_the_parts_of_a_deleted_one_holds_them() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        await back_up(t)
        await restore_into(t, t.image().cluster_id, prefix="test.", pattern="t")
        await t.client.admin.delete_topic("t")
        await asyncio.sleep(GRACE_S + DAY_S)
        (pending,) = await pending_deletions(t.client)
        with pytest.raises(OttlaError, match=r"test\.t uses"):
            await Nodes(t.client).send_to_any(PurgeRequest(pending.name, True), Purged)
        assert await t.read(topic="test.t") == t.written

    run(story)


def test_a_trim_spares_the_parts_of_a_restored_topic_in_the_same_cluster_until_that_is_deleted() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        await back_up(t)
        await restore_into(t, t.image().cluster_id, prefix="test.", pattern="t")
        await t.client.admin.delete_records("t", {0: 20})
        await asyncio.sleep(10)
        assert await t.read(topic="test.t") == t.written
        await t.client.admin.delete_topic("test.t")
        await t.until_store_is_exact(GRACE_S + 10)

    run(story)


def test_a_restored_topic_can_be_undeleted_although_it_owned_no_part() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        await back_up(t)
        await restore_into(t, t.image().cluster_id, prefix="test.", pattern="t")
        await t.client.admin.delete_topic("test.t")
        await undelete(t.client, "test.t")
        await t.client.admin.delete_records("t", {0: 20})  # only now, since it would not wait for a deleted topic
        await asyncio.sleep(10)
        assert (await t.read(topic="test.t")).items() > {0: t.written[0]}.items()
        await t.client.admin.delete_topic("test.t")
        await t.until_store_is_exact(GRACE_S + 10)

    run(story)


def test_a_restore_takes_over_from_an_undeleted_topic_and_a_name_of_two_topics_is_not_purged() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        await back_up(t)
        await t.client.admin.delete_topic("t")
        await undelete(t.client, "t")
        await t.client.admin.delete_topic("t")
        await restore_into(t, t.image().cluster_id, pattern="t", takes_over=True)
        await asyncio.sleep(GRACE_S + 5)
        assert await t.read() == t.written
        await t.client.admin.delete_topic("t")
        await t.client.admin.create_topic("t", partitions=1, config=CONFIG)
        await fill(t)
        await t.client.admin.delete_topic("t")
        with pytest.raises(OttlaError, match="2 topics had the name t"):
            chosen(await pending_deletions(t.client), "t")

    run(story)


# --- copies of a cluster ----------------------------------------------------------------------------------------------


@pytest.mark.quick_cases(later=1)
@pytest.mark.parametrize("later", [12, 60])
@pytest.mark.parametrize("mistake", ["trim", "delete"])
def test_a_copy_deletes_no_part_of_the_original(later: int, mistake: str) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        old = snapshot(t)
        await fill(t, later)
        original, folder = snapshot(t), folder_of(t)
        parts = {name: t.store.objects[name] for name in parts_in(t.store.objects, folder)}
        await restart_all(t, old)
        await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": 1_000})
        assert [topic for topic, _ in await diverged_topics(t.client)] == ["t"]
        assert "ottla remote resume t" in (await problems(t))[0]
        assert "has diverged" in (await check_store(t.client, False)).findings[-1].problem
        await (t.client.admin.delete_records("t", {0: 25}) if mistake == "trim" else t.client.admin.delete_topic("t"))
        await restart_all(t)
        await asyncio.sleep(GRACE_S + DAY_S)
        assert await problems(t)
        assert {name: t.store.objects.get(name) for name in parts} == parts
        await restart_all(t, original)
        assert await t.read() == t.written
        await resume(t.client, ["t"])
        await asyncio.sleep(GRACE_S + DAY_S)
        assert (await t.read(), await problems(t), await pending_deletions(t.client)) == (t.written, [], [])

    run(story)


def test_a_cluster_that_was_rolled_back_goes_on_when_the_operator_says_so_and_the_other_history_stays_readable() -> (
    None
):
    async def story(t: Tiered) -> None:
        await fill(t)
        old, written = snapshot(t), dict(t.written)
        other = await fill(t, 60)
        await restart_all(t, old)
        t.written, created = written, len(parts_in(t.store.objects, ""))
        await t.write(30)
        await asyncio.sleep(5)
        assert len(parts_in(t.store.objects, "")) == created
        with pytest.raises(OttlaError, match="later records of t"):
            await back_up(t)
        await resume(t.client, ["t"])
        await fill(t, 70)
        await undelete(t.client, "t", "other")
        assert not t.image().origins, "positions with the id of t may be of either history"
        await asyncio.sleep(GRACE_S + DAY_S)
        assert (await t.read(), await t.read(topic="other"), await problems(t)) == (t.written, other, [])
        await t.client.admin.delete_topic("other")
        await t.until_store_is_exact(2 * GRACE_S + DAY_S)
        assert await t.read() == t.written

    run(story)


def test_a_restart_does_not_end_the_stop_after_a_rollback_of_few_parts_and_a_restore_warns(capsys: Any) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        await back_up(t)
        old, number = snapshot(t), t.pointer.next_number
        await restart_all(t)  # the parts get the epoch in which the snapshot will start, at least with this seed
        await fill(t, 12)
        assert number < t.pointer.next_number <= number + PARTS_AT_ONCE
        await restart_all(t, old)
        assert await diverged_topics(t.client) == [("t", True)]
        parts = parts_in(t.store.objects, "")
        await restart_all(t)
        await t.write(30)
        await asyncio.sleep(5)
        assert (await diverged_topics(t.client), parts_in(t.store.objects, "")) == ([("t", True)], parts)
        await restore_into(t, t.image().cluster_id, prefix="old.", pattern="t", is_latest=True)
        assert "the store has two diverged logs of t" in capsys.readouterr().err
        await t.client.admin.delete_topic("old.t")
        await resume(t.client, ["t"])
        await t.until_offloaded()
        assert not [name for name in t.store.objects if "outdated" in name]

    run(story, seed=2)


def test_the_history_that_a_small_rollback_has_lost_outlasts_uploads_a_trim_and_a_restart() -> None:
    """Its parts are few and of an earlier epoch, as after a power cut. Once trimmed, the log cannot be compared."""

    async def story(t: Tiered) -> None:
        await fill(t)
        old, written = snapshot(t), dict(t.written)
        other = await fill(t, 12)
        parts = set(parts_in(t.store.objects, ""))
        await restart_all(t, old)
        assert await diverged_topics(t.client) == [("t", False)]
        t.written = written
        await fill(t, 40)
        await t.client.admin.delete_records("t", {0: 60}, for_good=True)
        await restart_all(t)
        await asyncio.sleep(GRACE_S + CLAIM_S)
        assert "ottla remote resume t" in (await problems(t))[0]
        assert parts <= t.store.objects.keys()
        await resume(t.client, ["t"])
        await asyncio.sleep(GRACE_S / 2)
        with pytest.raises(OttlaError, match="lacks the offsets 0 to 29"):  # both histories had them before the trim
            await undelete(t.client, "t", "other")
        assert await t.read(topic="other") == {offset: value for offset, value in other.items() if offset >= 30}

    run(story)


def test_a_leader_looks_for_the_parts_of_a_running_copy_before_it_deletes() -> None:
    """The copy began while both had the same parts, so its first sweep found nothing."""

    async def story(t: Tiered) -> None:
        await fill(t)
        old, before = snapshot(t), dict(t.store.objects)
        await fill(t)
        objects, t.store.objects = {name: t.store.objects[name] for name in t.store.without_claims()}, before
        await restart_all(t, old)
        assert not await diverged_topics(t.client)
        t.store.objects |= objects
        await t.client.admin.delete_records("t", {0: 25})
        await asyncio.sleep(CLAIM_S + 10)
        assert objects.items() <= t.store.objects.items()
        assert await diverged_topics(t.client)

    run(story)


def test_the_original_objects_when_a_copy_deletes_an_idle_topic() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        original = snapshot(t)
        await t.client.admin.delete_topic("t")
        await pending_deletions(t.client)
        copy = snapshot(t)
        await restart_all(t, original)
        await asyncio.sleep(GRACE_S)
        assert "a clone of this cluster" in (await problems(t))[0]
        await restart_all(t, copy)
        await asyncio.sleep(DAY_S)
        with pytest.raises(OttlaError, match="another cluster"):
            await purge(t.client, await pending_deletions(t.client), is_forced=False)
        await undelete(t.client, "t")
        await restart_all(t, original)
        await fill(t)
        assert await t.read() == t.written

    run(story)


@pytest.mark.parametrize("mistake", ["trim", "retention", "purge"])
def test_a_copy_that_runs_beside_an_idle_original_deletes_nothing(mistake: str) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            t = Tiered(cluster, client)
            await cluster.until(lambda: t.image().remote.store_id, "tiering")
            await client.admin.create_topic("t", partitions=1, config=CONFIG)
            await fill(t)
            parts, copy = t.numbers(), SimulatedCluster(cluster.loop, 2, 1, SETTINGS | DEFAULTS, site=1)
            copy.store, copy.members["c1"].storage = t.store, snapshot(t)["b1"]
            copy.members["c1"].storage.replace(Path("/b1"), Path("/c1"))
            copy.start_all()
            await copy.until_ready()
            async with connect(copy.servers) as other:
                if mistake == "trim":
                    await other.admin.delete_records("t", {0: 25}, for_good=True)
                elif mistake == "retention":
                    await other.admin.alter_topic_config("t", {"retention.ms": 1})
                else:
                    await other.admin.delete_topic("t")
                    with suppress(OttlaError):
                        await purge(other, await pending_deletions(other), is_forced=False)
                await asyncio.sleep(2 * CLAIM_S)
                assert t.numbers() == parts
                for each in (t, Tiered(copy, other)):
                    assert "A clone of this cluster has run on the same remote store" in (await problems(each))[0]
            cluster.kill("b1")  # the finding outlasts the original's process and the copy's
            copy.kill("c1")
            copy.start_all()
            await asyncio.sleep(2 * CLAIM_S)
            copy.kill("c1")
            await restart_all(t)
            assert await t.read() == t.written
            with pytest.raises(BackupFailed, match="a clone of it has used the store"):
                await back_up_and_prune(client, store_of(t))
            await resume(client, ["t"])
            await back_up_and_prune(client, store_of(t))
            await client.admin.delete_records("t", {0: 25}, for_good=True)
            await cluster.until(lambda: t.numbers()[0] > 0, "deleted", 2 * CLAIM_S)
            assert not await problems(t)

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, story(cluster))

    outcome = simulate(1, whole, brokers=1, settings=SETTINGS | DEFAULTS, remote=True)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.parametrize("mistake", ["trim", "purge", "move"])
def test_a_copy_of_a_stopped_original_deletes_nothing_until_it_is_resumed(mistake: str) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            t = Tiered(cluster, client)
            await cluster.until(lambda: t.image().remote.store_id, "tiering")
            await client.admin.create_topic("t", partitions=1, config=CONFIG)
            await fill(t)
            await cluster.until(t.store.places, "recorded")
            cluster.kill("b1")
            parts, copy = (
                parts_in(t.store.objects, ""),
                SimulatedCluster(cluster.loop, 2, 1, SETTINGS | DEFAULTS, site=1),
            )
            copy.store, copy.members["c1"].storage = t.store, snapshot(t)["b1"]
            copy.members["c1"].storage.replace(Path("/b1"), Path("/c1"))
            copy.start_all()
            await copy.until_ready()
            async with connect(copy.servers) as other:
                if mistake == "purge":
                    await other.admin.delete_topic("t")
                    with pytest.raises(OttlaError, match="all its nodes have moved"):
                        await purge(other, await pending_deletions(other), is_forced=False)
                else:
                    await other.admin.delete_records("t", {0: 25}, for_good=True)
                await asyncio.sleep(2 * CLAIM_S)
                assert parts_in(t.store.objects, "") == parts
                assert "or all nodes have moved" in (await problems(Tiered(copy, other)))[0]
                if mistake == "move":
                    await resume(other, ["t"])
                    await copy.until(lambda: parts_in(t.store.objects, "") != parts, "deleted", 2 * CLAIM_S)
                    copy.kill("c1")
                    copy.start_all()
                    await asyncio.sleep(2 * CLAIM_S)
                    assert not await problems(Tiered(copy, other))
                    return
            copy.kill("c1")
            await restart_all(t)
            assert await t.read() == t.written

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, story(cluster))

    outcome = simulate(1, whole, brokers=1, settings=SETTINGS | DEFAULTS, remote=True)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def test_nodes_that_move_one_at_a_time_are_no_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        before = set(t.store.places())
        monkeypatch.setattr(type(t.cluster.members["b1"].storage), "location_of", lambda _, path: f"new {path}")
        for host in t.cluster.hosts:
            t.cluster.kill(host)
            t.cluster.start(host)
            await asyncio.sleep(CLAIM_S + POLL_S)
        after = t.store.places()
        assert (len(before), len(after), before.isdisjoint(after)) == (3, 3, True)
        assert not await problems(t)

    run(story)


def test_a_deposed_leader_of_the_quorum_does_not_take_a_restarted_node_for_a_copy() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        cluster = t.cluster
        restarted, other, deposed = sorted(
            cluster.hosts, key=lambda host: components_of(cluster.members[host]).quorum.is_leader
        )
        cluster.pause(other)  # its late responses let the leader believe in its majority when it continues
        await asyncio.sleep(0.3)
        cluster.pause(deposed)
        cluster.resume(other)
        cluster.kill(restarted)
        cluster.start(restarted)
        await cluster.until(lambda: any("/claims/run-" in name for name in t.store.objects), "claimed")
        await asyncio.sleep(POLL_S)
        cluster.isolate(deposed)
        cluster.resume(deposed)
        await asyncio.sleep(POLL_S)
        cluster.heal()
        await asyncio.sleep(2 * CLAIM_S)
        assert not await problems(t)

    run(story)


def test_doctor_reports_a_topic_that_a_copy_has_taken_over() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        original = snapshot(t)
        await t.client.admin.delete_topic("t")
        await undelete(t.client, "t")
        await restart_all(t, original)
        await t.write(20)
        await asyncio.sleep(5)
        assert "t uploads nothing" in (await problems(t))[0]
        with pytest.raises(OttlaError, match="cannot resume"):
            await resume(t.client, ["t"])

    run(story)


@pytest.mark.parametrize("is_manual", [False, True])
def test_a_cluster_that_was_rolled_back_keeps_the_backups_of_records_that_were_never_uploaded(is_manual) -> None:
    async def story(t: Tiered) -> None:
        await t.write(1)
        old = snapshot(t)
        await t.write(1)
        complete = await back_up_and_prune(t.client, store_of(t))
        await make_backup(t.client, await own_location(t.client, store_of(t)), BackupSelection(has_records=False))
        await restart_all(t, old)
        if is_manual:
            await make_backup(t.client, await own_location(t.client, store_of(t)), BackupSelection())
        for _ in range(4):
            with pytest.raises(BackupFailed, match=r"ottla remote resume t$"):
                await back_up_and_prune(t.client, store_of(t))
            await t.write(1)
        assert any(complete in name for name in t.store.objects)
        await resume(t.client, ["t"])
        await back_up_and_prune(t.client, store_of(t))
        assert not any(complete in name for name in t.store.objects)

    run(story)


def test_no_note_is_written_into_an_empty_mount_point() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        objects, t.store.objects = t.store.objects, {}
        await t.client.admin.delete_topic("t")
        await asyncio.sleep(5)
        assert not t.store.objects
        t.store.objects = objects
        await undelete(t.client, "t")

    run(story)


def test_a_deleted_topic_with_many_later_parts_is_held() -> None:
    note = DeletionNote("deleted", "c/t/", 0, 0, topic="t")
    assert not deletions._has_later_parts(note, [f"c/t/0/{7:012d}-x"])
    assert deletions._has_later_parts(note, [f"c/t/0/{8:012d}-x"])


def test_a_taken_over_folder_stays_for_the_grace_period_and_left_out_parts_until_they_are_purged(
    monkeypatch: Any,
) -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        await restore_into(t, takes_over=True)
        await trim(t, 50)
        assert parts_in(t.store.objects, old.folder) == parts_in(old.objects, old.folder)
        await asyncio.sleep(GRACE_S + 5)
        assert t.numbers()[0] == t.pointer.kept_number > 0
        assert t.numbers()[-1] >= t.pointer.next_number
        await purge(t.client, await pending_deletions(t.client), is_forced=False)
        await t.until_store_is_exact(0)
        assert await t.read() == {offset: value for offset, value in old.backed_up.items() if offset >= 50}

    monkeypatch.setattr(deletions.DelayedDeletions, "_grace_for", lambda *_: GRACE_S * 1000)
    run_new(story, old.objects)


@pytest.mark.parametrize("passes_parts", [True, False])
def test_a_trim_for_good_does_not_wait_for_the_grace_period_of_a_take_over(passes_parts: bool) -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.alter_broker_config(None, {"trash.retention.ms": 0})
        t.written = await fill(t)
        await t.client.admin.delete_topic("t")
        await undelete(t.client, "t")
        await trim(t, 10)
        assert t.numbers()[0] == 0
        await t.client.admin.delete_records("t", {0: 20 if passes_parts else 10}, for_good=True)
        await t.cluster.until(lambda: t.pointer.oldest.end_offset > t.pointer.start_offset, "expired")
        await t.until_store_is_exact(GRACE_S / 3)

    run(story)


def test_left_out_parts_stay_when_new_parts_with_their_numbers_expire(monkeypatch: Any) -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        await restore_into(t, takes_over=True)
        names = parts_in(old.objects, old.folder)
        left_out = {name for name in names if deletions._number(name) >= t.pointer.origins[-1].end_number}
        while t.pointer.deleted_number <= max(map(deletions._number, left_out)):
            await fill(t)
            await trim(t, t.pointer.end_offset - 1)
        await asyncio.sleep(GRACE_S + 5)
        assert set(parts_in(t.store.objects, old.folder)) == left_out
        await purge(t.client, await pending_deletions(t.client), is_forced=False)
        assert not parts_in(t.store.objects, old.folder)

    monkeypatch.setattr(deletions.DelayedDeletions, "_grace_for", lambda *_: GRACE_S * 1000)
    run_new(story, old.objects)


# --- turning tiering off ----------------------------------------------------------------------------------------------


def test_turning_off_keeps_the_records_on_the_disks_also_on_a_node_that_was_down() -> None:
    async def story(t: Tiered) -> None:
        await t.write(40)
        await t.cluster.until(lambda: t.pointer.end_offset > 30, "uploaded")
        absent = next(host for host in t.cluster.hosts if host != t.leader())
        t.cluster.kill(absent)
        await t.client.admin.alter_topic_config("t", OFF)
        await restart_all(t)
        await t.client.admin.alter_topic_config("t", {"cleanup.policy": "delete"})
        await until_empty(t)
        assert [each.log.log_start_offset for each in t.replicas().values()] == [0, 0, 0]
        assert await t.read() == t.written

    run(story, config={"local.retention.bytes": -2})


def test_after_turning_off_no_election_moves_the_start_and_the_records_that_have_left_can_be_undeleted() -> None:
    async def story(t: Tiered) -> None:
        await t.write(40)
        late = next(host for host in t.cluster.hosts if host != t.leader())
        await t.cluster.until(lambda: t.pointer.end_offset > 30, "uploaded")
        t.replicas()[late].log.detach_first(2)  # as on a disk that is nearly full
        assert t.replicas()[late].log.local_start_offset > t.replicas()[t.leader()].log.local_start_offset
        await t.client.admin.alter_topic_config("t", OFF)
        await asyncio.sleep(5)
        left = await t.read()
        await undelete(t.client, "t", "old")
        assert await t.read(topic="old") | left == t.written
        await t.client.admin.move_partitions({("t", 0): sorted((1, 2, 3), key=lambda n: f"b{n}" != late)})
        await t.client.admin.elect_leaders([("t", 0)])
        await t.cluster.until(lambda: t.leader() == late, "elected")
        assert await t.read() == left

    run(story, config={"local.retention.bytes": -2})


def test_after_turning_off_a_follower_that_loses_its_first_segment_copies_it_again() -> None:
    async def story(t: Tiered) -> None:
        await t.write(40)
        await t.cluster.until(lambda: t.pointer.end_offset > 30, "uploaded")
        await t.client.admin.alter_topic_config("t", OFF)
        await until_empty(t)
        host = next(host for host in t.cluster.hosts if host != t.leader())
        first = t.replicas()[host].log.segments[0].path
        await t.cluster.stop(host)
        t.cluster.members[host].storage.remove(first)
        t.cluster.start(host)
        await asyncio.sleep(10)
        assert [each.log.log_start_offset for each in t.replicas().values()] == [0, 0, 0]

    run(story, config={"local.retention.bytes": -2})


@pytest.mark.parametrize("keeps_local", [True, False])
def test_the_parts_of_a_topic_that_was_turned_off_stay_restorable_while_it_is_tiered_again(
    keeps_local: bool, monkeypatch: Any
) -> None:
    if not keeps_local:
        monkeypatch.setattr(remote_decisions, "DETACHED_POINTERS_LEVEL", 99)

    async def story(t: Tiered) -> None:
        uploaded = await fill(t)
        start = t.replicas()[t.leader()].log.local_start_offset if keeps_local else len(uploaded)
        await t.client.admin.alter_topic_config("t", OFF)
        await asyncio.sleep(0 if keeps_local else 3)
        await t.client.admin.alter_topic_config("t", {"remote.storage.enable": "true"})
        await fill(t)
        assert await t.read() == t.written_from(start)
        await trim(t, 40)
        await undelete(t.client, "t", "old")
        await asyncio.sleep(GRACE_S + 5)
        assert await t.read(topic="old") == uploaded
        await t.client.admin.delete_topic("old")
        await t.until_store_is_exact(2 * GRACE_S + DAY_S)

    run(story)


def test_undelete_waits_for_the_notes_of_all_partitions() -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        t.store.unreachable.add(t.leader())
        await t.client.admin.alter_topic_config("t", OFF)
        with pytest.raises(OttlaError, match="not all partitions of t"):
            await undelete(t.client, "t", "old")

    run(story)


@pytest.mark.parametrize("fault", ["fail", "hang"])
def test_uploads_go_on_while_the_store_refuses_deletions(fault: str) -> None:
    async def story(t: Tiered) -> None:
        await fill(t)
        for _ in range(1_000):
            t.store.plan("delete", fault)
        await t.client.admin.delete_records("t", {0: 20})
        await t.cluster.until(lambda: t.store.injected[fault], "refused")
        await fill(t)
        assert t.numbers()[0] == 0
        assert fault == "fail" or t.store.injected[fault] == 1, "the uploads have waited for its timeout"
        t.store.heal()
        t.store.reset_connections()
        await t.until_store_is_exact()

    run(story)


def test_partial_backups_do_not_displace_complete_ones() -> None:
    async def story(t: Tiered) -> None:
        await t.write(1)
        location = await own_location(t.client, store_of(t))
        names = [await back_up_and_prune(t.client, store_of(t))]
        for wanted in (BackupSelection(has_records=False), BackupSelection("t")):
            names.append((await make_backup(t.client, location, wanted))[0])
        for is_kept in (True, True, False):
            await back_up_and_prune(t.client, store_of(t))
            assert [any(name in stored for stored in t.store.objects) for name in names] == [is_kept] * 3

    run(story)
