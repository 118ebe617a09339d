"""Switches, failovers and drills of two simulated clusters, and each command at the wrong one."""

import asyncio

import pytest
from msgspec.structs import replace

from ottla.cli.mirror.promotions import opened
from ottla.client import Conflict, OttlaError
from ottla.client.administration.schemas import ask_registry
from ottla.mirror import promotion, switch
from ottla.mirror.destination import Destination
from ottla.mirror.registries import own_versions
from ottla.mirror.roles import read_site, store_site
from ottla.mirror.topics import TopicFollower
from ottla.protocol.replicas import EpochQuery, OffsetForLeaderEpochRequest
from tests.helpers.owners import of_streams

from .sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow


async def standby(sites: Sites, **config):
    """Give both clusters `t` with the values 0 and 1, and a group that has read the first. Returns the process."""
    await sites.a.admin.create_topic("t", 1, config=config)
    await sites.a.send("t", b"0", b"1", key=b"k")
    await sites.a.admin.set_offsets("g", {("t", 0): 1})
    mirror = sites.mirror()
    await sites.b.next_cut()
    return mirror


async def write_error(site: Site, topic: str = "t") -> str:
    with pytest.raises(OttlaError) as raised:
        async with site.client.producer(delivery_timeout_s=2) as producer:
            await producer.send(topic, b"refused", key=b"k")
    return str(raised.value)


def register(site: Site, subject: str):
    body = {"schema": f'{{"type": "enum", "name": "{subject}", "symbols": ["A"]}}'}
    return ask_registry(site.client.cluster, "POST", "subjects", subject, "versions", body=body)


async def read(client) -> None:
    client.cluster.follows = False
    async with client.consumer("t", group="reader", start="earliest") as consumer:
        async for _ in consumer:
            pass


async def until_read(site: Site) -> None:
    await site.until(lambda: site.offsets("reader"), "read")


# --- switch -----------------------------------------------------------------------------------------------------------


def test_one_process_switches_there_and_back():
    async def story(sites: Sites):
        old, new = sites.a, sites.b
        await register(old, "first")
        await standby(sites)
        assert [await old.role(), await new.role()] == [("primary", 0), ("standby", 0)]
        for term in 1, 2, 3:
            await old.send("t", b"last")
            await old.admin.set_offsets("g", {("t", 0): term + 1})
            await new.switch()
            assert [await old.role(), await new.role()] == [("standby", term), ("primary", term)]
            assert await new.values("t") == [b"0", b"1", *[b"last"] * term]
            assert await new.offsets("g") == {("t", 0): term + 1}
            assert (await register(new, f"s{term}"))["id"] == term + 1
            assert new.client.cluster.latest.cluster_id in await write_error(old)
            assert not await old.saved() + await new.saved()
            old, new = new, old

    two_sites(story)


def test_a_switch_removes_members_and_aborts_a_transaction_that_stays_open(monkeypatch, capsys):
    async def story(sites: Sites):
        a, b, depose, is_open = sites.a, sites.b, switch.Switcher._depose_source, asyncio.Event()

        async def hang(client):
            async with client.transaction("slow") as transaction:
                await transaction.send("t", b"open")
                await transaction.flush()
                is_open.set()
                await asyncio.Event().wait()

        async def after_a_transaction(self):
            sites.spawn(a, "app", hang)
            await is_open.wait()
            await depose(self)

        monkeypatch.setattr(switch.Switcher, "_depose_source", after_a_transaction)
        await standby(sites)
        sites.spawn(a, "app", read)
        await until_read(a)
        await b.switch()
        assert await b.values("t") == [b"0", b"1"]
        assert not await a.saved()
        assert not (await a.admin.describe_group("reader")).members

    two_sites(story)
    assert "were aborted: slow" in capsys.readouterr().err


@pytest.mark.parametrize("then", ["restart", "cancel at the primary", "cancel at the standby"])
@pytest.mark.parametrize("step", ["_require_final_ends", "_promote"])
def test_an_interrupted_switch_is_cancelled_or_finished(monkeypatch, step, then):
    async def story(sites: Sites):
        a, b, is_reached = sites.a, sites.b, asyncio.Event()

        async def hang(*_):
            monkeypatch.undo()
            is_reached.set()
            await asyncio.Event().wait()

        mirror = await standby(sites)
        monkeypatch.setattr(switch.Switcher, step, hang)
        command = asyncio.ensure_future(b.switch())
        await is_reached.wait()
        mirror.kill()
        command.cancel()
        await write_error(a)
        if then != "cancel at the primary":
            sites.mirror()
        if then != "restart":
            cancel = (a if "primary" in then else b).cancel_switch()
            (result,) = await asyncio.gather(cancel, return_exceptions=True)
            assert isinstance(result, OttlaError) == (step == "_promote")
        if step != "_promote":
            await a.send("t", b"2")
            assert await b.role() == ("standby", 0)
        if then == "cancel at the primary":
            sites.mirror()
        await b.switch()
        await a.until_role("standby", 1)
        assert await b.values("t") == await a.values("t")
        assert not await a.saved()

    two_sites(story)


def test_the_fence_of_an_abandoned_switch_expires():
    async def story(sites: Sites):
        await sites.a.send("t", b"0")
        await store_site(sites.a.client, replace(await read_site(sites.a.client), switch="fenced", switch_to="lost"))
        sites.a.kill()
        await sites.a.start()
        assert "switching" in await write_error(sites.a)
        await sites.a.send("t", b"1")

    two_sites(story)


def test_a_switch_is_refused_before_the_fence_if_something_is_not_copied():
    async def story(sites: Sites):
        for site in sites.a, sites.b:
            await site.send("both", b"own")
        await standby(sites)
        before = await read_site(sites.a.client)
        with pytest.raises(OttlaError, match="both is not copied"):
            await sites.b.switch()
        assert await read_site(sites.a.client) == before

    two_sites(story)


def test_a_second_process_takes_the_other_direction_over():
    async def story(sites: Sites):
        first = await standby(sites)
        await sites.b.switch()
        second = sites.mirror(sites.b)
        await sites.a.next_cut()
        await sites.a.switch()
        await sites.b.next_cut()
        assert [first.task.done(), second.task.done()] == [False, False]
        first.kill()
        await sites.a.send("t", b"2")
        await sites.b.next_cut()
        assert await sites.b.values("t") == [b"0", b"1", b"2"]

    two_sites(story)


# --- failover ---------------------------------------------------------------------------------------------------------


async def failed_over(sites: Sites, **config) -> None:
    """Lose `a` with two records that were not copied, and fail over."""
    (await standby(sites, **config)).kill()
    await sites.a.send("t", b"lost", key=b"k")
    await sites.a.send("t", b"also lost", key=b"other")
    sites.a.kill()
    await sites.b.failover()
    await sites.b.send("t", b"new", key=b"k")


async def rejoined(sites: Sites) -> None:
    await sites.a.start()
    sites.mirror()
    await sites.a.until_role("standby", 1)


def test_the_old_primary_is_deposed_and_its_records_can_be_sent_again():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await failed_over(sites)
        assert "not deposed yet" in await b.problems()
        await rejoined(sites)
        for topic in "t", "fresh":
            assert b.client.cluster.latest.cluster_id in await write_error(a, topic)
        assert "fresh" not in await a.topics()
        with pytest.raises(OttlaError, match="The primary of term 1"):
            await register(a, "late")
        with pytest.raises(OttlaError, match="The primary of term 1"):
            await a.admin.set_offsets("g", {("t", 0): 0})
        assert await a.values("t") == [b"0", b"1", b"new"]
        assert "not deposed yet" not in await b.problems()
        for _ in range(2):
            await a.resend(*await a.saved())
            assert await b.values("t") == [b"0", b"1", b"new", b"lost", b"also lost"]

    two_sites(story)


def test_no_offset_of_the_lost_history_satisfies_a_condition():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await failed_over(sites, **{"key.index": "true"})
        await rejoined(sites)
        with pytest.raises(OttlaError, match="newer records were not sent: 1 of"):
            await a.resend(*await a.saved())
        for site in b, a:
            await site.switch()
            assert await site.values("t") == [b"0", b"1", b"new", b"also lost"]
            async with site.client.producer() as producer:
                with pytest.raises(Conflict):
                    await producer.send("t", b"stale", key=b"k", after=2)
        async with a.client.producer() as producer:
            await producer.send("t", b"valid", key=b"k", after=(await a.records("t"))[0][2][0])

    two_sites(story)


@pytest.mark.parametrize("has_drilled", [False, True])
def test_the_old_primarys_leader_epoch_ends_at_the_fork(has_drilled):
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        mirror = await standby(sites)
        if has_drilled:
            await b.drill()
            await b.end_drill()
        await a.send("t", b"2")
        await b.next_cut()
        mirror.kill()
        await b.failover()
        await b.send("t", b"new")
        old, new = [await each.client.cluster.current_topic("t") for each in (a, b)]
        request = OffsetForLeaderEpochRequest((EpochQuery(new.topic_id, 0, old.partitions[0].leader_epoch),))
        assert (await b.client.cluster.ask_any(request)).response.partitions[0].end_offset == 3

    two_sites(story)


def test_no_schema_id_of_a_lost_history_is_assigned_again():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        ids = [(await register(a, "first"))["id"]]
        mirror = await standby(sites)
        for term, (old, new) in enumerate([(a, b), (b, a)], 1):
            mirror.kill()
            ids.append((await register(old, f"lost{term}"))["id"])
            await old.send("t", ids[-1].to_bytes(5) + b"\0")
            await new.failover()
            mirror = sites.mirror()
            await old.until_role("standby", term)
            with pytest.raises(OttlaError, match=f"lacks under their ids: lost{term}"):
                await old.resend(*await old.saved())
        assert len({*ids, (await register(a, "last"))["id"]}) == 4

    two_sites(story)


def test_the_ids_of_the_very_first_schemas_are_not_assigned_again():
    async def story(sites: Sites):
        (await standby(sites)).kill()
        lost = await register(sites.a, "lost")
        await sites.b.failover()
        new = await register(sites.b, "new")
        assert new["id"] != lost["id"]
        await rejoined(sites)
        await sites.a.switch()
        assert (await register(sites.a, "last"))["id"] == new["id"] + 1

    two_sites(story)


def test_a_lost_schema_that_is_registered_again_keeps_its_id_and_blocks_no_switch():
    async def story(sites: Sites):
        await register(sites.a, "first")
        (await standby(sites)).kill()
        lost = await register(sites.a, "again")
        await sites.b.failover()
        new = await register(sites.b, "again")
        await rejoined(sites)
        await sites.a.switch()
        for site in sites.a, sites.b:
            ids = {subject: each["id"] for (subject, _), each in (await own_versions(site.client.cluster)).items()}
            assert ids == {"first": 1, "again": new["id"], "again.removed-2": lost["id"]}

    two_sites(story)


def test_a_resync_during_an_unfinished_failback_changes_nothing():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await a.send("other", b"0")
        await standby(sites)
        sites.spawn(a, "app", read)
        await until_read(a)
        await b.promote(force=True)
        await b.send("t", b"2")
        sites.mirror(b)
        await a.until_named("groups still read it here")
        with pytest.raises(OttlaError, match="nothing changed, because the source mirrors other"):
            await b.resync(promoted=True)
        await a.next_cut()
        await b.send("t", b"3")
        assert await b.values("t") == [b"0", b"1", b"2", b"3"]

    two_sites(story)


def test_no_command_at_the_wrong_cluster_changes_anything(monkeypatch):
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await failed_over(sites)
        await a.start()
        monkeypatch.setattr("ottla.mirror.pair.Pair.reverse", lambda _: asyncio.Event().wait())
        for role in ("primary", 0), ("deposed", 1):
            await a.until_role(*role)
            for site in a, b:
                for command in site.switch, site.failover, site.drill, site.end_drill, site.cancel_switch, site.promote:
                    (result,) = await asyncio.gather(command(), return_exceptions=True)
                    assert result is None or isinstance(result, OttlaError)
                with pytest.raises(OttlaError):
                    await site.resync(promoted=True)
            assert [await a.role(), await b.role()] == [role, ("primary", 1)]
            assert [len(await site.values("t")) for site in (a, b)] == [4, 3]
            sites.mirror()
        with pytest.raises(OttlaError, match="primary of term 1"):
            await (destination := Destination(b.client)).refresh() or await destination.fence(["t"], "main/old")
        b.kill()
        await a.failover(force=True)
        await a.send("t", b"again")
        await b.start()
        await b.until_role("standby", 2)
        assert await b.values("t") == await a.values("t")
        assert await b.values(*await b.saved()) == [b"new"]

    two_sites(story, seconds=400)


def test_a_forced_promotion_deposes_nobody_until_a_failover_confirms_it():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await standby(sites)
        await b.promote(force=True)
        await b.send("t", b"here")
        sites.spawn(b, "app", read)
        await until_read(b)
        with pytest.raises(OttlaError, match=r"nothing changed.*reader"):
            await b.resync(promoted=True)
        await a.send("t", b"there")
        assert [await a.role(), await b.role()] == [("primary", 0), ("primary", 0)]
        await b.failover()
        await a.until_role("standby", 1)
        assert await a.values("t") == [b"0", b"1", b"here"]

    two_sites(story)


@pytest.mark.parametrize("is_failover", [False, True])
def test_a_round_that_has_waited_for_the_source_does_not_rewind_the_new_primary(monkeypatch, is_failover):
    async def story(sites: Sites):
        a, follow, reached, released = sites.a, TopicFollower.follow, asyncio.Event(), asyncio.Event()

        async def late(self, **options):
            monkeypatch.undo()
            reached.set()
            await released.wait()
            try:
                return await follow(self, **options)
            finally:
                reached.set()

        await standby(sites)
        await sites.b.switch()
        monkeypatch.setattr(TopicFollower, "follow", late)
        await reached.wait()
        await (a.failover() if is_failover else a.promote(force=True))
        await a.send("t", b"2")
        reached.clear()
        released.set()
        await reached.wait()
        assert ((await a.report()).promoted, await a.values("t")) == (["t"], [b"0", b"1", b"2"])

    two_sites(story)


@pytest.mark.parametrize("pattern", [None, "t"])
def test_a_failover_does_not_combine_two_cuts(pattern):
    async def story(sites: Sites):
        await sites.a.send("late", b"0")
        await standby(sites)
        destination, store = await opened(sites.b.client, None)
        await promotion.begin(destination, store, ("t",), pattern, is_forced=True)  # as if `late` were newer
        assert ("late" in (await promotion.finish(destination, store)).topics) == (pattern is None)
        if pattern:
            with pytest.raises(OttlaError, match="t left the mirror"):
                await sites.b.failover()
        await sites.b.failover(force=bool(pattern))

    two_sites(story)


def test_a_mirror_of_chosen_topics_makes_no_standby():
    async def story(sites: Sites):
        await sites.a.send("t", b"0")
        sites.mirror(topics="t")
        await sites.b.next_cut()
        with pytest.raises(OttlaError, match="is no standby cluster"):
            await sites.b.failover()
        assert [(await read_site(each.client)).version for each in (sites.a, sites.b)] == [0, 0]

    two_sites(story)


# --- drill ------------------------------------------------------------------------------------------------------------


async def contents(site: Site):
    admin = site.admin
    groups = sorted(each.group_id for each in (await admin.list_groups()).groups)
    return (
        {name: (await site.records(name), await admin.topic_config(name)) for name in await site.topics()},
        {group: await site.offsets(group) for group in groups},
        await own_versions(site.client.cluster),
        [await each() for each in (admin.list_users, admin.list_acls, admin.list_quotas)],
    )


@pytest.mark.parametrize("is_paired", [False, True])
def test_the_end_of_a_drill_removes_all_that_it_has_created(is_paired):
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await register(a, "first")
        await a.send("unread", b"0")
        await standby(sites)
        if is_paired:
            await b.switch()
            a, b = b, a
        before, primary = await contents(b), await read_site(a.client)
        await b.drill()
        assert await b.role() == ("drill", is_paired)
        for topic in "t", "dlq.t":
            await b.send(topic, b"drill")
        for group in "g", "monthly":
            await b.admin.set_offsets(group, {("t", 0): 3, ("unread", 0): 1})
        await b.admin.alter_topic_config("t", {"retention.ms": 1})
        await b.admin.add_user("tester", "a-long-password-0123")
        await register(b, "drill")
        reader = sites.spawn(b, "app", read)
        await until_read(b)
        with pytest.raises(OttlaError, match=r"nothing changed.*reader"):
            await b.end_drill()
        reader.task.cancel()
        await asyncio.wait([reader.task])
        assert await read_site(a.client) == primary
        await b.end_drill()
        assert await contents(b) == before
        await register(a, "second")
        for topic in "t", "dlq.t":
            await a.send(topic, b"real")
        await b.switch()
        assert [await b.values("t"), await b.values("dlq.t")] == [[b"0", b"1", b"real"], [b"real"]]

    two_sites(story, log_retention_check_interval_ms=1000)


def test_a_failover_during_a_drill_goes_back_to_the_cut():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        (await standby(sites)).kill()
        await b.drill()
        await b.send("t", b"drill")
        await b.admin.set_offsets("g", {("t", 0): 3})
        with pytest.raises(OttlaError, match="during a drill"):
            await b.admin.delete_records("t", {0: 2})
        a.kill()
        await b.failover()
        assert (await b.role(), await b.values("t"), await b.offsets("g")) == (
            ("primary", 1),
            [b"0", b"1"],
            {("t", 0): 1},
        )
        assert await b.values(*await b.saved()) == [b"drill"]

    two_sites(story)


# --- the primary's mistakes -------------------------------------------------------------------------------------------


def test_what_the_standby_removes_for_a_trim_or_a_recreated_topic_is_in_its_trash():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        await b.admin.alter_broker_config(None, {"trash.retention.ms": 0})  # as after an upgrade
        await a.send("trimmed", b"0", b"1")
        await standby(sites)
        await a.admin.delete_records("trimmed", {0: 2})
        await a.admin.delete_topic("t")
        await a.admin.create_topic("t", 2)
        await a.send("t", b"new")
        await b.until_named("The old mirrored topic is in the trash")
        for _ in range(2):
            await b.next_cut()
        assert [await b.values("t"), await b.values("trimmed"), await b.offsets("g")] == [[b"new"], [], {}]
        for name in "t", "trimmed":
            await b.admin.undelete_topic(name, new_name=f"old-{name}")
            assert await b.values(f"old-{name}") == [b"0", b"1"]
        await b.failover()

    two_sites(story)


@pytest.mark.parametrize("command", ["switch", "failover", "drill"])
def test_the_state_of_an_application_that_was_reset_is_not_promoted(command):
    async def story(sites: Sites):
        names = "app-counts-changelog", "app-roster", "deleted"
        for name in names:
            await sites.a.admin.create_topic(name, 1, config=None if name == "deleted" else of_streams("app", name))
            await sites.a.send(name, b"0")
        await standby(sites)
        for name in names:
            await sites.a.admin.delete_topic(name)
        await sites.b.next_cut()
        await getattr(sites.b, command)()
        assert await sites.b.topics() == ["deleted", "t"]

    two_sites(story)


def test_a_change_at_the_standby_warns_that_the_primary_lacks_it(monkeypatch):
    async def story(sites: Sites):
        await standby(sites)
        monkeypatch.setattr("ottla.client.cluster.connection.log.warning", lambda text, *_: warnings.append(text))
        for site, count in (sites.a, 0), (sites.b, 3):
            await site.admin.alter_topic_config("t", {"retention.ms": -1})
            await site.admin.add_user(f"late{count}", "a-long-password-0123")
            await site.admin.grow_topic("t", 2 + count)
            assert sum("does not reach the primary" in each for each in warnings) == count

    warnings = []
    two_sites(story)
