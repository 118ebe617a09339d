"""Promotions, planned and forced, and the way back to the old primary."""

import asyncio

import pytest

from ottla.client import OttlaError
from ottla.client.administration.schemas import ask_registry
from ottla.client.cluster.origins import origin_of
from ottla.mirror import groups, promotion, removal

from .sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow


async def saved(site: Site) -> list[bytes | None]:
    return [value for name in await site.topics() if name.startswith("removed.") for value in await site.values(name)]


async def is_mirrored(site: Site, topic: str) -> bool:
    return topic in [each.topic for each in (await site.report()).topics]


async def origin(site: Site, topic: str):
    return await origin_of(site.client.cluster, (await site.client.cluster.current_topic(topic)).topic_id or "")


def test_a_planned_promotion_names_what_still_uses_the_source() -> None:
    async def story(s: Sites) -> None:
        for name in ("shop", "payroll"):
            await s.a.admin.create_topic(name, 1)
            await s.a.send(name, b"1", b"2")
        running = s.mirror()
        await s.b.next_cut()

        async def produce() -> None:
            while True:
                await s.a.send("payroll", b"more")
                await asyncio.sleep(3)

        producing = asyncio.create_task(produce())
        async with s.a.client.consumer("shop", group="shippers", start="earliest") as consumer:
            await anext(aiter(consumer))
            await consumer.commit()
            refusal = await s.b.refusal()
            assert "still gets records in payroll." in refusal
            assert "still in use in the source: shippers." in refusal
            assert "shippers" not in await s.b.refusal("payroll")
        async with s.a.client.queue("shop", group="packers"):  # an idle worker
            assert "still in use in the source: packers." in await s.b.refusal("shop")
        await s.b.promote("shop")
        assert (await origin(s.b, "shop")).is_planned
        assert await s.b.offsets("shippers") == await s.a.offsets("shippers")
        await s.b.send("shop", b"here")
        await s.a.send("shop", b"forgotten")
        await s.b.until_named("shop is promoted, but has later records in the source")
        assert await s.b.values("shop") == [b"1", b"2", b"here"]
        producing.cancel()
        running.kill()
        assert "does not run" in await s.b.refusal()
        s.mirror()
        await s.b.promote()
        await s.b.promote()
        assert await s.b.records("payroll") == await s.a.records("payroll")
        assert (await s.b.report()).state == "promoted"

    two_sites(story)


def test_a_team_waits_for_the_open_transaction_of_another() -> None:
    async def story(s: Sites) -> None:
        for name in ("shop", "other"):
            await s.a.admin.create_topic(name, 1)
        s.mirror()
        await s.b.next_cut()
        async with s.a.client.transaction("flink") as transaction:
            await transaction.send("other", b"open")
            promoting = asyncio.create_task(s.b.promote("shop"))
            await asyncio.sleep(40)
            assert not promoting.done()
        await promoting
        assert (await s.b.report()).promoted == ["shop"]

    two_sites(story)


@pytest.mark.parametrize("step", ["delete", "follow"], ids=["before it is stored", "before its groups are written"])
def test_a_promotion_during_a_cut_delays_no_other(step: str, monkeypatch) -> None:
    follow, overtakes = getattr(groups.GroupWriter, step), []

    async def overtaken(*arguments):
        if overtakes:
            await overtakes.pop()()
        return await follow(*arguments)

    monkeypatch.setattr(groups.GroupWriter, step, overtaken)

    async def story(s: Sites) -> None:
        for name in ("shop", "other"):
            await s.a.admin.create_topic(name, 1)
        s.mirror()
        await s.b.next_cut()
        await s.a.admin.set_offsets("g", {("shop", 0): 0})
        overtakes.append(lambda: s.spawn(s.b, "operator", lambda _: s.b.promote("shop", force=True)).task)
        await s.b.until(lambda: is_promoted(s.b), "promoted")
        await s.b.next_cut(seconds=15)

    async def is_promoted(site: Site) -> bool:
        return bool((await site.report()).promoted)

    two_sites(story)


def test_an_interrupted_promotion_is_finished_with_its_pattern(monkeypatch) -> None:
    async def interrupted(*arguments):
        raise OttlaError("interrupted")

    monkeypatch.setattr(promotion, "finish", interrupted)

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("shop.orders", 1)
        s.mirror()
        await s.b.next_cut()
        await s.b.refusal("shop.*")
        assert "finish it: ottla mirror promote --topic 'shop.*'" in await s.b.problems()

    two_sites(story)


def test_users_and_permissions_that_a_failover_has_changed_stay_so_after_the_failback() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        for site in (s.a, s.b):
            await site.admin.add_user("admin", f"the password of {site.kafka}", is_super=True)
            await site.admin.add_token("admin", expires_s=3_600)
        await s.b.admin.add_user("drill", "a long password")
        for user in ("left", "stays"):
            await s.a.admin.add_user(user, "a long password")
            await s.a.admin.grant(user, "read", "topic:t")
        s.mirror()
        await s.b.until_named("they have here: admin")
        assert "user rm NAME" not in await s.b.problems(), "the mirror may log in as this user"
        assert "users that the source lacks: drill." in await s.b.problems()
        await s.b.admin.remove_user("drill")
        await s.b.promote(force=True)
        await s.a.admin.add_user("own", "a long password")
        await s.b.admin.remove_user("left")
        await s.b.admin.revoke("stays")
        await s.b.admin.change_user("stays", password="a new long password")
        s.mirror(s.b)
        await s.a.next_cut()
        assert [each.name for each in await s.a.admin.list_users()] == ["admin", "own", "stays"]
        assert await s.a.admin.list_acls() == await s.b.admin.list_acls()
        assert "stays" not in await s.a.problems()
        assert [each.user for each in await s.a.admin.list_tokens()] == ["admin"]

    two_sites(story)


def test_a_team_that_is_locked_out_of_the_source_keeps_its_permissions_here() -> None:
    async def story(s: Sites) -> None:
        a, b = s.a.admin, s.b.admin
        for team in ("shop", "payroll"):
            await a.create_topic(f"{team}.t", 1)
            await a.add_user(team, "a long password")
            await a.grant(team, "write", f"topic:{team}.*")
        await a.grant("shop", "read", "group:shop")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote("shop.*")
        of_shop = [each for each in await b.list_acls() if each.principal == "User:shop"]
        for team in ("shop", "payroll"):
            await a.revoke(team)
        await a.grant("shop", "write", "topic:shop.t", deny=True)
        await a.set_quota({"producer_byte_rate": 1}, user="shop")
        await s.b.until_named("quotas of user shop")
        await a.remove_user("shop")  # with its quota
        await s.b.until_named("removed the users shop")
        assert (list(await b.list_acls()), await b.list_quotas(), len(await b.list_users())) == (of_shop, (), 2)
        for text in ("removed the ACLs allow User:shop", "added the ACLs deny User:shop"):
            assert text in await s.b.problems()
        await s.b.resync(promoted=True)
        await s.b.until(lambda: has_users(s.b, 1), "without the user")
        assert await b.list_acls() == await a.list_acls()

    async def has_users(site: Site, count: int) -> bool:
        return len(await site.admin.list_users()) == count

    two_sites(story)


def test_a_schema_of_a_drill_is_named_when_its_id_collides() -> None:
    async def add(site: Site, kind: str) -> None:
        await ask_registry(site.client.cluster, "POST", "subjects", kind, "versions", body={"schema": f'"{kind}"'})

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await add(s.a, "int")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote(force=True)
        await add(s.b, "float")
        await add(s.a, "long")
        await s.b.resync(promoted=True)
        await s.b.until_named("in the source: float.")
        for query in (None, {"permanent": "true"}):
            await ask_registry(s.b.client.cluster, "DELETE", "subjects", "float", "versions", "1", query=query)
        await s.b.promote()
        assert (await ask_registry(s.b.client.cluster, "GET", "schemas", "ids", "2"))["schema"] == '"long"'
        await add(s.b, "float")
        assert (await ask_registry(s.b.client.cluster, "GET", "subjects", "float", "versions", "latest"))["id"] == 3

    two_sites(story)


def test_a_permanently_deleted_schema_is_named_and_a_removed_setting_follows() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        for subject in ("old", "kept", "reset"):
            await ask_registry(s.a.client.cluster, "POST", "subjects", subject, "versions", body={"schema": '"int"'})
            await ask_registry(s.a.client.cluster, "PUT", "config", subject, body={"compatibility": "NONE"})
        await ask_registry(s.a.client.cluster, "POST", "subjects", "kept", "versions", body={"schema": '"long"'})
        s.mirror()
        await s.b.next_cut()
        assert "schema" not in await s.b.problems()
        await ask_registry(s.a.client.cluster, "DELETE", "config", "reset")
        for query in (None, {"permanent": "true"}):
            await ask_registry(s.a.client.cluster, "DELETE", "subjects", "old", query=query)
            await ask_registry(s.a.client.cluster, "DELETE", "subjects", "kept", "versions", "2", query=query)
        await s.b.until_named("has deleted permanently: kept -v 2, old.")
        await s.b.promote()
        for subject, level in (("kept", "NONE"), ("reset", "BACKWARD")):
            found = await ask_registry(s.b.client.cluster, "GET", "config", subject, query={"defaultToGlobal": "true"})
            assert found["compatibilityLevel"] == level

    two_sites(story)


def test_a_group_that_has_moved_early_is_not_set_back() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1", b"2", b"3")
        await s.a.admin.set_offsets("early", {("t", 0): 1})
        s.mirror()
        await s.b.next_cut()
        await s.b.next_cut()
        await s.b.admin.set_offsets("early", {("t", 0): 3})
        await s.b.promote()
        assert await s.b.offsets("early") == {("t", 0): 3}

    two_sites(story)


async def lose_the_source_within_transactions(s: Sites) -> None:
    """Leave a cut with a whole transaction that overlaps an open one, and records after the cut."""
    for name in ("in", "out"):
        await s.a.admin.create_topic(name, 1)
    await s.a.send("in", b"i0", b"i1")
    s.mirror()
    await s.b.next_cut()
    async with s.a.client.transaction("slow") as slow:
        async with s.a.client.transaction("fast") as fast:
            for transaction, value in ((fast, b"fast 1"), (slow, b"slow 1"), (fast, b"fast 2")):
                await transaction.send("out", value)
                await transaction.flush()
            await fast.commit_offsets({("in", 0): 1}, "g")
        await s.b.until_named("waits for the records of out-0")
        await slow.send("out", b"slow 2")
        await slow.commit_offsets({("in", 0): 2}, "g")
        s.processes[0].pause()  # the next cut is due already
    await s.a.admin.create_topic("late", 1)
    await s.a.send("late", b"late")
    await s.a.send("in", b"i2")
    s.processes[0].resume()


@pytest.fixture
def slow_cuts(monkeypatch) -> None:
    from ottla.mirror.process import MirrorProcess

    watch = MirrorProcess._watch

    async def late(process, until_s: float) -> None:
        await watch(process, max(until_s, process._clock.monotonic() + 5))

    monkeypatch.setattr(MirrorProcess, "_watch", late)


@pytest.mark.usefixtures("slow_cuts")
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_drill_keeps_transactions_whole_that_were_open_at_its_cut(is_lost) -> None:
    async def story(s: Sites) -> None:
        await lose_the_source_within_transactions(s)
        await asyncio.sleep(2)
        s.processes[0].kill()
        await s.b.drill()
        assert await s.b.values("out") == [b"fast 1", b"fast 2"]
        await s.b.send("out", b"drill")
        await s.b.end_drill()
        if is_lost:
            await s.b.failover()
            assert await s.b.values("out") == [b"fast 1", b"fast 2"]
        else:
            s.mirror()
            await s.b.next_cut()
            assert await s.b.records("out") == await s.a.records("out")

    two_sites(story)


@pytest.mark.usefixtures("slow_cuts")
@pytest.mark.parametrize("dies_in", [None, "_open_saved", "_refill", "delete_kept"])
def test_a_forced_promotion_goes_back_to_whole_transactions(dies_in, monkeypatch) -> None:
    async def story(s: Sites) -> None:
        await lose_the_source_within_transactions(s)
        await asyncio.sleep(2)
        s.a.kill()
        assert await s.b.values("out") == [b"fast 1", b"slow 1", b"fast 2", b"slow 2"]
        if dies_in is not None:
            with monkeypatch.context() as patch, pytest.raises(TypeError):  # noqa: PT012
                patch.setattr(removal.Removal, dies_in, None)
                await s.b.promote(force=True)
        await s.b.promote(force=True)
        assert [each[:3:2] for each in (await s.b.records("out"))[0]] == [(0, b"fast 1"), (2, b"fast 2")]
        assert (await s.b.values("in"), await s.b.offsets("g")) == ([b"i0", b"i1"], {("in", 0): 1})
        assert sorted(await saved(s.b)) == [b"i2", b"slow 1", b"slow 2"]
        assert not [name for name in await s.b.topics() if name.startswith("kept.")]
        assert not (await origin(s.b, "out")).is_planned
        await s.b.send("out", b"new")
        # The old primary returns, and takes one more record before it becomes the mirror.
        await s.a.start()
        await s.a.send("in", b"forgotten")
        async with s.a.client.consumer("in", group="g") as consumer:
            await anext(aiter(consumer))
            s.mirror(s.b)
            await s.a.until_named("in is not copied, because groups still read it here: g")
        await s.a.until(lambda: is_mirrored(s.a, "in"), "mirrored")
        await s.a.next_cut()
        for name in ("in", "out"):
            assert await s.a.records(name) == await s.b.records(name)
        assert sorted(await saved(s.a)) == [b"forgotten", b"i2", b"slow 1", b"slow 2"]
        assert await s.a.offsets("g") == {("in", 0): 1}
        await s.a.promote()
        await s.a.send("out", b"home")
        await s.b.until_named("in, out was promoted in the source after the promotion here")
        await s.b.resync(promoted=True)
        await s.b.next_cut()
        assert await s.b.values("out") == [b"fast 1", b"fast 2", b"new", b"home"]

    two_sites(story)


@pytest.mark.smoke
def test_a_failback_copies_only_what_came_after_the_fork(monkeypatch) -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", *[bytes(1_000)] * 50)
        first = s.mirror()
        await s.b.next_cut()
        await s.b.promote()
        first.kill()
        await s.b.send("t", b"new")
        traffic = s.b.cluster.members["c1"].node.components.manager.traffic["t"]
        before = traffic.bytes_out
        s.mirror(s.b)
        await s.a.next_cut()
        assert 0 < traffic.bytes_out - before < 2_000, "the last common batch is compared"
        assert await s.a.records("t") == await s.b.records("t")
        assert await s.a.topics() == ["t"]

    two_sites(story)


@pytest.mark.usefixtures("rare_syncs")
def test_an_old_primary_that_has_lost_its_end_saves_what_it_got_instead() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1, config={"flush": "os"})
        await s.a.send("t", b"kept")
        await s.a.cluster.stop("b1")
        await s.a.start()
        await s.a.send("t", *[b"copied" * 2_000] * 30)
        first = s.mirror()
        await s.b.next_cut()
        s.a.lose_unsynced_data()
        first.kill()
        await s.b.promote(force=True)
        await s.a.start()
        assert len(await s.a.values("t")) < 31
        await s.a.send("t", b"forgotten")
        s.mirror(s.b)
        await s.a.next_cut()
        assert await s.a.records("t") == await s.b.records("t")
        assert await saved(s.a) == [b"forgotten"]

    two_sites(story)


@pytest.mark.smoke
def test_a_drill_ends_with_a_standby_again(monkeypatch) -> None:
    warnings = []
    monkeypatch.setattr(groups.log, "warning", lambda text, *values: warnings.append(text % values))

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1")
        await s.a.admin.set_offsets("g", {("t", 0): 0})
        s.mirror()
        await s.b.next_cut()
        await s.b.promote(force=True)
        await s.b.send("t", b"drill")
        for group in ("g", "of the drill"):
            await s.b.admin.set_offsets(group, "latest", topics="t")
        await s.a.send("t", b"2", b"3")
        await s.b.resync()
        assert await s.b.values("t") == [b"1", b"drill"], "promoted topics need --promoted"
        await s.b.resync(promoted=True)
        await s.b.next_cut()
        assert (await s.b.values("t"), await saved(s.b)) == ([b"1", b"2", b"3"], [b"drill"])
        assert [await s.b.offsets(group) for group in ("g", "of the drill")] == [{("t", 0): 0}, {("t", 0): 1}]
        await s.b.promote(force=True)
        assert (await origin(s.b, "t")).replaced == ((1, 2),)

    two_sites(story)
    assert "The group of the drill had read the removed offsets 1 to 1 of t-0" in " ".join(warnings)


def test_a_topic_that_was_deleted_after_its_promotion_is_named_and_copied_again() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote(force=True)
        await s.b.admin.delete_topic("t")
        await s.b.until_named("t is not copied, because it was promoted and then deleted")
        await s.b.resync(promoted=True)
        await s.b.next_cut()
        assert (await s.b.values("t"), await s.b.problems()) == ([b"1"], "")

    two_sites(story)


def test_a_forced_promotion_without_a_cut_says_so(monkeypatch) -> None:
    monkeypatch.setattr(promotion, "PROCESS_TIMEOUT_S", 3.0)

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", *[bytes(10_000)] * 50)
        s.mirror(rate="20KB")
        await s.b.until_named("waits for the records of t-0")
        assert "waits for the records of t-0" in await s.b.refusal()
        with pytest.raises(OttlaError, match="t-0 is not at the cut"):
            await s.b.promote(force=True)
        assert 0 < len(await s.b.values("t")) < 50

    two_sites(story)


def test_a_drill_changes_nothing_at_a_primary_whose_promoted_mirror_still_runs() -> None:
    async def story(s: Sites) -> None:
        await s.b.admin.create_topic("old", 1)
        s.mirror(s.b)
        await s.a.next_cut()
        await s.a.promote()
        await s.a.admin.create_topic("new", 1)
        await s.a.send("new", b"1")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote(force=True)
        await s.b.send("new", b"drill")
        await s.a.until_named("new, old was promoted in the source")
        assert "let it mirror the source again" in await s.a.refusal()
        await s.a.send("new", b"2")
        await s.b.resync(promoted=True)
        await s.b.next_cut()
        assert (await s.a.topics(), await s.b.values("new")) == (["new", "old"], [b"1", b"2"])

    two_sites(story)


def test_a_group_of_two_teams_and_an_open_transaction_are_named() -> None:
    async def story(s: Sites) -> None:
        for name in ("first", "second"):
            await s.a.admin.create_topic(name, 1)
            await s.a.send(name, b"1", b"2")
        s.mirror()
        await s.b.next_cut()
        async with s.a.client.transaction("open") as transaction:
            await transaction.send("first", b"3")
            await s.b.until_named("first-0 has an open transaction")
        async with s.b.client.consumer("first", group="audit") as consumer:
            await anext(aiter(consumer))
            await s.a.admin.set_offsets("audit", {("second", 0): 2})
            with pytest.raises(OttlaError, match="audit is further in second in the source"):
                await s.b.promote("second")
        await s.b.promote("second")
        assert (await s.b.offsets("audit"))["second", 0] == 2

    two_sites(story)
