"""A cluster is lost, and a new one is restored from its store.

Each cluster has a simulation, and they share objects.
"""

import asyncio
import re
from random import Random
from typing import Any
from unittest import mock

import pytest
from msgspec.structs import replace

from ottla.backup import repeated_restore
from ottla.backup.contents import BackupDamaged, image_in
from ottla.backup.in_store import RetryingStore, StoreLocation, diverged_topics
from ottla.backup.locations import existing_names, read_backup, read_stored
from ottla.backup.nodes import Nodes
from ottla.backup.remote_parts import PartitionParts
from ottla.backup.restore import RestoreSelection, restore
from ottla.backup.restored_parts import PartsPlan, latest_parts, plan_parts, take_over
from ottla.backup.restored_topics import RestoreTarget
from ottla.backup.store_through_nodes import StoreThroughNodes
from ottla.backup.undelete import undelete
from ottla.cli.backup.show import loss_of
from ottla.cli.remote.check import check_store
from ottla.client.errors import OttlaError, TopicExists
from ottla.common.command_errors import UsageProblem
from ottla.log.remote import ownership
from ottla.log.remote.part import PartName, decode_footer, footer_size
from ottla.log.remote_pointer import NO_POINTER
from ottla.log.segment.producer_snapshot import decode_snapshot

from .recovery import Operator
from .remote_store import SimulatedStore, StoreFaults
from .restoring import Abort, Objects, back_up, folder_of, lost, parts_in, restore_into, run_new, trim
from .tiered import SETTINGS, Tiered, run_tiered, value_of

pytestmark = pytest.mark.slow


async def delete_topic(t: Tiered, name: str = "t") -> None:
    topic_id = t.image().topics[name].topic_id
    await t.client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": 0})
    await t.client.admin.delete_topic(name)
    await t.cluster.until(lambda: t.image().remote.deleted_topics.get(topic_id), "noted")
    await t.cluster.until(
        lambda: not any(topic_id in name for name in t.store.objects if name.startswith("deleted/")), "emptied"
    )


def test_the_backup_has_only_the_tail_and_its_last_part_ends_within_a_transaction() -> None:
    old = lost()
    assert old.pointer.next_number > 32
    assert sum(len(data) for name, data in old.objects.items() if "/data/" in name) < old.pointer.size_bytes / 2
    newest = PartName.of(old.pointer.newest).within(f"{old.folder}0/")
    footer = decode_footer(old.objects[newest][old.pointer.newest.record_bytes :])
    assert any(each.last_offset >= old.pointer.end_offset for each in footer.aborted)
    assert decode_snapshot(footer.producers)
    assert old.pointer.end_epoch > 0


def test_a_restore_copies_no_part_and_never_deletes_those_of_the_old_cluster() -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        t.written = dict(old.backed_up)
        await restore_into(t)
        assert not t.store.created
        assert all(each.log.local_start_offset == old.pointer.end_offset for each in t.replicas().values())
        assert await t.read() == old.backed_up
        assert list((await t.read(topic="prices")).values()) == [b"12"]
        (progress,) = (await t.client.admin.describe_group("readers")).partitions
        assert (progress.committed, progress.end) == (1, old.end)
        assert t.image().topics["t"].partitions[0].leader_epoch > old.pointer.newest.leader_epoch
        await t.write(30)
        assert all(each.producer_id > old.next_producer_id for each in t.replicas()[t.leader()].log.producers())
        await t.until_offloaded()
        t.cluster.kill(t.leader())
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == t.written
        for name in parts_in(t.store.objects, folder_of(t)):
            footer = decode_footer(t.store.objects[name][-footer_size(t.store.objects[name]) :])
            assert all(each.producer_id > old.next_producer_id for each in decode_snapshot(footer.producers))
        assert not (await check_store(t.client, True)).findings
        await trim(t, old.end + 10)
        assert await t.read() == t.written_from(old.end + 10)
        await delete_topic(t)

    assert run_new(story, old.objects) == old.objects


def test_restored_parts_get_a_whole_period_also_after_a_trim() -> None:
    old, day_s = lost(), 86_400

    async def pass_days(t: Tiered, days: int) -> None:
        t.cluster.loop.passed_s += days * day_s
        await asyncio.sleep(15)

    async def story(t: Tiered) -> None:
        t.written = dict(old.backed_up)
        await pass_days(t, 10)
        await restore_into(t, configs={"retention.ms": str(7000 * day_s)})
        await pass_days(t, 3)
        await t.client.admin.delete_records("t", {0: (start := old.pointer.end_offset // 2)})
        await pass_days(t, 3)
        assert await t.read() == t.written_from(start)
        await pass_days(t, 2)
        await t.cluster.until(lambda: not t.pointer.has_records, "expired")

    with mock.patch.dict(SETTINGS, clock_jump_grace_ms=1000):
        run_new(story, old.objects)


def test_a_replica_without_the_store_does_not_copy_the_old_producers_and_a_recovery_keeps_the_old_parts() -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        await t.cluster.until(lambda: t.image().remote.store_id, "tiering")
        restoring = asyncio.create_task(restore_into(t))
        await t.cluster.until(lambda: "t" in t.image().topics and t.leader(), "created")
        follower = next(host for host in t.cluster.hosts if host != t.leader())
        t.store.unreachable.add(follower)
        await asyncio.sleep(10)
        assert t.pointer.origins
        assert t.replicas()[follower].log.log_end_offset == 0
        t.store.heal()
        await restoring
        assert not [each for replica in t.replicas().values() for each in replica.log.open_transactions()]
        await asyncio.sleep(2)
        for host in t.cluster.hosts:
            t.cluster.kill(host)
        await Operator(t.cluster, follower, Random(1), "").recover()
        await t.cluster.until(lambda: t.cluster.members[follower].ready, "ready")
        await asyncio.sleep(5)
        await t.client.admin.elect_leaders([("t", 0)], unclean=True)
        await t.cluster.until(lambda: t.leader() == follower, "leading")
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == old.backed_up

    run_new(story, old.objects)


def test_a_take_over_passes_from_cluster_to_cluster_and_only_once() -> None:
    old, second = lost(), {}

    async def restore_latest(t: Tiered) -> None:
        t.written = dict(old.uploaded)
        await restore_into(t, is_latest=True, takes_over=True)
        assert await t.read() == old.uploaded != old.backed_up
        await t.write(30)
        await t.until_offloaded()
        await trim(t, 50)
        first = f"{old.folder}0/{t.pointer.kept_number:012d}"
        await t.cluster.until(lambda: parts_in(t.store.objects, old.folder)[0].startswith(first), "deleted")
        assert t.pointer.kept_number > 0
        await back_up(t)
        second.update(cluster_id=t.image().cluster_id, folder=folder_of(t), records=t.written_from(50))

    async def restore_again(t: Tiered) -> None:
        with pytest.raises(UsageProblem, match="several clusters"):
            await restore_into(t)
        with pytest.raises(OttlaError, match=f"taken over by {second['folder']} already"):
            await restore_into(t, old.cluster_id, takes_over=True, skips_missing=True)
        assert "t" not in t.image().topics
        await restore_into(t, old.cluster_id, prefix="old.", pattern="t", skips_missing=True)
        assert "were not taken over" in str(await take_over(Nodes(t.client), ["old.t"]))
        await restore_into(t, second["cluster_id"], takes_over=True)
        await delete_topic(t, "old.t")
        assert await t.read() == second["records"]
        await delete_topic(t)

    left = run_new(restore_again, run_new(restore_latest, old.objects), seed=3)
    assert not [name for name in left if name.startswith((old.folder, second["folder"]))]


def test_a_cluster_whose_topic_was_taken_over_deletes_nothing_and_keeps_its_new_records_on_disk() -> None:
    async def story(t: Tiered) -> None:
        await t.write(40)
        await t.until_offloaded()
        await back_up(t)
        with pytest.raises(OttlaError, match="belong to a topic of this cluster"):
            await restore_into(t, t.image().cluster_id, prefix="copy.", takes_over=True)
        await restore_into(t, t.image().cluster_id, prefix="copy.")
        assert await t.read(topic="copy.t") == t.written
        with pytest.raises(OttlaError, match="a topic of this cluster"):
            await take_over(Nodes(t.client), ["copy.t"])
        await delete_topic(t, "copy.t")
        assert await t.read() == t.written

        folder, end = folder_of(t), t.pointer.end_offset
        await ownership.take_over(t.store, folder, source=folder, target="other/topic/")
        kept = parts_in(t.store.objects, folder)
        await t.write(30)
        await asyncio.sleep(30)
        assert t.pointer.end_offset == end
        created = len(t.store.created)
        await trim(t, 20)
        await asyncio.sleep(30)
        assert await t.read() == t.written_from(20)
        assert len(t.store.created) == created
        await delete_topic(t)
        assert set(kept) <= t.store.objects.keys()

    run_tiered(story)


@pytest.mark.parametrize("seed", range(2))
def test_an_interrupted_restore_continues_in_spite_of_faults(seed: int) -> None:
    old, random = lost(), Random(seed)

    async def story(t: Tiered) -> None:
        await t.cluster.until(lambda: t.image().remote.store_id, "tiering")
        t.store.faults = StoreFaults(fail=0.05, lose=0.05)
        first = asyncio.create_task(restore_into(t, is_latest=seed % 2 == 1, takes_over=True))
        await t.cluster.until(lambda: "t" in t.image().topics and t.pointer.origins, "pointing")
        first.cancel()
        await asyncio.wait([first])
        await asyncio.sleep(random.uniform(0, 0.1))
        t.cluster.power_loss(random.choice(t.cluster.hosts))
        t.cluster.start_all()
        await t.cluster.until_ready()
        await restore_into(t, takes_over=True)
        assert await t.read() == (old.uploaded if seed % 2 else old.backed_up)
        t.store.heal()
        assert (await ownership.read_owner(t.store, old.folder)).folder == folder_of(t)

    run_new(story, old.objects, 10 + seed)


def test_a_leader_that_has_not_applied_the_pointer_gets_no_records() -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        def delay(manager: Any) -> None:
            apply, waiting = manager.apply_image, []

            def apply_late(image: Any, changes: Any = None) -> None:
                is_late = any(
                    state.leader == manager.local for state in getattr(image.topics.get("t"), "partitions", ())
                )
                if not (is_late and image.remote.pointers):
                    return apply(image)
                if not waiting:
                    asyncio.get_running_loop().call_later(3, catch_up)
                return waiting.append(image)

            def catch_up() -> None:
                manager.apply_image = apply
                apply(waiting[-1])

            manager.apply_image = apply_late

        for member in t.cluster.members.values():
            delay(member.node.components.manager)
        await restore_into(t)
        assert await t.read() == old.backed_up

    run_new(story, old.objects)


def test_a_restore_that_cannot_be_complete_changes_nothing() -> None:
    old = lost()
    gone = parts_in(old.objects, old.folder)[5]

    async def story(t: Tiered) -> None:
        with pytest.raises(BackupDamaged, match=f"t-0 lacks the offsets 0 to .* {gone} cannot be used: it does not ex"):
            await restore_into(t)
        with pytest.raises(UsageProblem, match="must stay tiered"):
            await restore_into(t, skips_missing=True, configs={"cleanup.policy": "compact"})
        other = SimulatedStore()
        other.objects = {**t.store.objects, "store-id": b"another\n"}
        location = StoreLocation(RetryingStore(other, "other"), old.cluster_id)
        with pytest.raises(OttlaError, match="uses another one"):
            await restore(t.client, location, RestoreSelection(skips_missing=True))
        assert not t.image().topics
        t.store.faults = StoreFaults(fail=0.05)
        await restore_into(t, skips_missing=True)
        assert t.pointer.kept_number == 6
        start = t.pointer.oldest.start_offset
        assert await t.read() == {offset: value for offset, value in old.backed_up.items() if offset >= start}

    run_new(story, {name: data for name, data in old.objects.items() if name != gone})


@pytest.mark.parametrize("takes_over", [False, True])
def test_a_restore_names_the_partitions_that_are_newer_than_its_backup(takes_over: bool, capsys: Any) -> None:
    objects: Objects = {}

    async def old(t: Tiered) -> None:
        await t.write(20)
        await t.until_offloaded()
        await back_up(t)
        await t.client.admin.grow_topic("t", 3)
        async with t.client.producer() as producer:
            for number in range(20):
                await producer.send("t", value_of(number), partition=2)
        await t.cluster.until(lambda: parts_in(t.store.objects, f"{folder_of(t)}2/"), "uploaded")
        objects.update(t.store.objects)

    async def new(t: Tiered) -> None:
        await restore_into(t, pattern="t", takes_over=takes_over)
        (folder,) = re.findall(r"records of t-2 .* undelete --as NAME -- (\S+)", capsys.readouterr().err)
        await undelete(t.client, folder, "all")
        assert (await t.read(topic="all", partitions=[2]))[0] == value_of(0)

    run_tiered(old)
    run_new(new, objects)


# --- repeating a restore ----------------------------------------------------------------------------------------------


def marks_of(t: Tiered) -> list[str]:
    return [each.configs["restore.backup"] for each in t.image().topics.values() if "restore.backup" in each.configs]


@pytest.mark.parametrize("uploads_tail", [False, True])
def test_a_restore_counts_what_it_leaves_out_and_latest_adds_it_in_place(uploads_tail: bool, capsys: Any) -> None:
    old = lost()
    left_out = plan_for(old.objects, is_latest=True)[0].end_offset - old.end

    async def story(t: Tiered) -> None:
        await restore_into(t, takes_over=True, configs={"segment.ms": "1000"} if uploads_tail else {})
        assert re.search(f"up to {left_out} records of t-0 were left out.*--latest", capsys.readouterr().err)
        if uploads_tail:
            await t.cluster.until(lambda: t.pointer.end_offset == old.end, "the tail is uploaded")
        with pytest.raises(TopicExists) as refused:
            await restore_into(t, takes_over=True)
        assert "topic rm" not in refused.value.hint
        async with t.client.consumer("t", group="readers") as consumer:
            await anext(aiter(consumer))
            await consumer.commit()
        await t.client.admin.delete_records("t", {0: 3})
        topic_id = t.image().topics["t"].topic_id
        assert t.image().origins[topic_id].end(0) == old.end
        for said in (f"Added up to {left_out} records to t-0", "no later records"):
            await restore_into(t, is_latest=True, takes_over=True)
            assert said in capsys.readouterr().err
            assert t.image().origins[topic_id].forks == (old.end + left_out,)
        t.written = {offset: value for offset, value in old.uploaded.items() if offset >= 3}
        assert (await t.read(), t.image().topics["t"].topic_id) == (t.written, topic_id)
        assert (await t.client.admin.describe_group("readers")).partitions[0].committed == 2
        await t.write(30)
        await t.until_offloaded()
        t.cluster.kill(t.leader())
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        assert await t.read() == t.written
        assert not (await check_store(t.client, True)).findings
        assert not await diverged_topics(t.client)

    run_new(story, old.objects)


def test_latest_leaves_the_new_cluster_with_a_backup_that_can_be_restored() -> None:
    """Its earlier backup points to a part with the tail, which the later parts replace."""
    old, second = lost(), {}

    async def restore_twice(t: Tiered) -> None:
        await restore_into(t, takes_over=True, configs={"segment.ms": "1000"})
        await t.cluster.until(lambda: t.pointer.end_offset == old.end, "the tail is uploaded")
        await back_up(t)
        await restore_into(t, is_latest=True, takes_over=True)
        await t.cluster.until(lambda: not parts_in(t.store.objects, folder_of(t)), "the tail is deleted", 60)
        second["cluster_id"] = t.image().cluster_id

    async def restore_again(t: Tiered) -> None:
        await restore_into(t, second["cluster_id"])
        assert await t.read() == old.uploaded

    run_new(restore_again, run_new(restore_twice, old.objects), seed=3)


@pytest.mark.parametrize("is_racing", [False, True])
def test_latest_is_refused_for_a_partition_with_new_records(is_racing: bool, monkeypatch: Any) -> None:
    old, pause = lost(), repeated_restore.pause_topics

    async def story(t: Tiered) -> None:
        async def write_and_pause(*arguments: Any) -> None:
            await t.write(1)
            await pause(*arguments)

        t.written = dict(old.backed_up)
        await restore_into(t, takes_over=True)
        if is_racing:
            monkeypatch.setattr(repeated_restore, "pause_topics", write_and_pause)
        else:
            await t.write(1)
        with pytest.raises(TopicExists, match="records were written to t-0") as refused:
            await restore_into(t, is_latest=True, takes_over=True)
        assert "--as PREFIX" in refused.value.hint
        await t.write(1)
        assert await t.read() == t.written
        await restore_into(t, is_latest=True, prefix="old.", pattern="t")
        assert await t.read(topic="old.t") == old.uploaded

    run_new(story, old.objects)


def test_an_interrupted_repetition_is_resumed(monkeypatch: Any) -> None:
    old = lost()

    async def story(t: Tiered) -> None:
        await restore_into(t)
        with monkeypatch.context() as patched:
            patched.setattr(repeated_restore, "restore_pointers", mock.AsyncMock(side_effect=Abort))
            with pytest.raises(Abort):
                await restore_into(t, is_latest=True)
        with pytest.raises(TopicExists):
            await restore_into(t)
        await restore_into(t, is_latest=True)
        assert await t.read() == old.uploaded
        await t.cluster.until(lambda: not marks_of(t), "finished")

    run_new(story, old.objects)


def test_latest_tells_an_earlier_restore_without_parts_from_another_topic_with_as_many_records(capsys: Any) -> None:
    async def story(t: Tiered) -> None:
        await t.write(2)
        await back_up(t)
        await t.write(30)
        await t.until_offloaded()
        await asyncio.sleep(3)
        cluster_id = t.image().cluster_id
        await t.client.admin.create_topic("other.t", partitions=1)
        async with t.client.producer() as producer:
            for _ in range(2):
                await producer.send("other.t", b"mine")
        for prefix in ("other.", ""):
            with pytest.raises(TopicExists, match=f"there is a topic {prefix}t already"):
                await restore_into(t, cluster_id, prefix=prefix, is_latest=True)
        assert list((await t.read(topic="other.t")).values()) == [b"mine"] * 2
        await restore_into(t, cluster_id, prefix="copy.")
        assert f"up to {t.pointer.end_offset - 2} records of copy.t-0 were left out" in capsys.readouterr().err
        await restore_into(t, cluster_id, prefix="copy.", is_latest=True)
        assert list(await t.read(topic="copy.t")) == list(range(t.pointer.end_offset))

    run_tiered(story)


def test_damage_never_leads_to_the_removal_of_a_topic_with_restored_parts() -> None:
    old, objects = lost(), dict(lost().objects)
    location = StoreLocation(RetryingStore(store := SimulatedStore(), "store"), old.cluster_id)
    store.objects = objects
    (log,) = next(each.logs for each in asyncio.run(read_backup(location))[1].topics if each.name == "t")
    name = location.folder + log.parts[0].name
    objects[name] = bytes(len(objects[name]))

    async def story(t: Tiered) -> None:
        with pytest.raises(BackupDamaged) as refused:
            await restore_into(t)
        assert "--as PREFIX" in refused.value.hint
        assert "topic rm" not in refused.value.hint

    run_new(story, objects)


def test_removing_the_last_backup_says_that_the_parts_need_one() -> None:
    location = StoreLocation(RetryingStore(store := SimulatedStore(), "store"), lost().cluster_id)
    store.objects = dict(lost().objects)
    loss = asyncio.run(loss_of(location, asyncio.run(existing_names(location))))
    assert re.search("deletes [1-9].* for good. No backup will be left .* no restore can use them", loss)


# --- which parts a restore takes --------------------------------------------------------------------------------------


def plan_for(objects: Objects, *, is_latest: bool = False, days: int = 0, **configs: str) -> tuple[Any, PartsPlan]:
    """Return the pointer and the plan for ``t``, so many days after the backup."""
    store = SimulatedStore()
    store.objects, store.faults = objects, StoreFaults(delay_s=(1e-5, 1e-5))
    location = StoreLocation(RetryingStore(store, "store"), lost().cluster_id)

    async def plan() -> PartsPlan:
        _, backup = await read_backup(location)
        image = image_in(await read_stored(location, backup.metadata), backup.cluster_id)
        changed = {name.replace("_", "."): value for name, value in configs.items()}
        topic = replace(image.topics["t"], configs={**image.topics["t"].configs, **changed})
        target = RestoreTarget(topic, "t", next(each.logs for each in backup.topics if each.name == "t"))
        return await plan_parts(location, image, [target], backup.made_ms + days * 86_400_000, is_latest=is_latest)

    found = asyncio.run(plan())
    return found.topics[0].logs[0].remote, found


def without(*numbers: int) -> Objects:
    names = parts_in(lost().objects, lost().folder)
    return {name: data for name, data in lost().objects.items() if name not in {names[each] for each in numbers}}


@pytest.mark.parametrize(
    ("missing", "options", "is_lost"),
    [
        (range(3), {}, True),
        (range(3), {"retention_ms": "86400000"}, True),
        (range(3), {"retention_ms": "86400000", "days": 2}, False),
        (range(33), {"retention_ms": "86400000", "days": 2}, False),
        (range(3), {"retention_bytes": "10000"}, False),
        (range(3), {"retention_bytes": "1000000000"}, True),
        ([2], {"retention_bytes": "10000"}, True),
        ([31], {}, True),
    ],
)
def test_only_retention_explains_missing_parts(missing: Any, options: dict[str, Any], is_lost: bool) -> None:
    pointer, plan = plan_for(without(*missing), **options)
    assert (pointer.kept_number, pointer.newest) == (max(missing) + 1, lost().pointer.newest)
    assert pointer.start_offset == pointer.oldest.start_offset
    assert (len(plan.problems), len(plan.warnings)) == ((1, 0) if is_lost else (0, 1))


def test_a_deleted_topic_or_a_damaged_footer_stops_the_restore() -> None:
    old = lost()
    names = parts_in(old.objects, old.folder)
    pointer, plan = plan_for(without(*range(len(names))))
    assert pointer is None
    assert f"lacks the offsets 0 to {old.pointer.end_offset - 1}" in plan.problems[0]
    data = old.objects[names[31]]
    assert "CRC" in plan_for({**old.objects, names[31]: data[:-30] + b"?" + data[-29:]})[1].problems[0]
    assert "bytes instead of" in plan_for({**old.objects, names[7]: old.objects[names[7]][:-1]})[1].problems[0]


def test_latest_stops_before_a_hole_and_names_the_parts_after_it() -> None:
    old = lost()
    hole = old.pointer.next_number + 2
    pointer, plan = plan_for(without(hole), is_latest=True)
    assert (pointer.start_offset, pointer.next_number, plan.problems) == (0, hole, [])
    assert parts_in(old.objects, old.folder)[-1] in plan.warnings[0]


@pytest.mark.parametrize("is_enabled", [True, False])
def test_latest_finds_the_parts_of_a_log_that_had_none_at_the_backup_if_it_is_tiered(
    is_enabled: bool, capsys: Any
) -> None:
    async def story(t: Tiered) -> None:
        await t.write(2)
        await t.client.admin.alter_topic_config("t", {"remote.storage.enable": is_enabled})
        await back_up(t)
        await t.client.admin.alter_topic_config("t", {"remote.storage.enable": True})
        await t.write(30)
        await t.until_offloaded()
        await asyncio.sleep(3)
        await restore_into(t, t.image().cluster_id, prefix="copy.", is_latest=True)
        assert list(await t.read(topic="copy.t")) == list(range(t.pointer.end_offset if is_enabled else 2))
        assert ("records of t-0 are left out" in capsys.readouterr().err) != is_enabled

    run_tiered(story)


def test_the_latest_parts_are_found_through_the_nodes_with_any_known_pointer() -> None:
    async def story(t: Tiered) -> None:
        await t.write(20)
        await t.until_offloaded()
        earlier = t.pointer
        await t.write(20)
        await t.until_offloaded()
        await asyncio.sleep(3)
        store = StoreThroughNodes(Nodes(t.client), t.image())
        for known in (NO_POINTER, earlier, t.pointer):
            found = await latest_parts("t-0", PartitionParts(store, f"{folder_of(t)}0/", known), {}, 0)
            assert (found.pointer.start_offset, found.pointer.newest) == (0, t.pointer.newest)
            assert found.pointer.origins[-1].folder == f"{folder_of(t)}0/"
            assert not found.warnings + found.problems

    run_tiered(story)
