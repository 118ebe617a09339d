"""A mirror keeps offsets and bytes, and follows everything else."""

import asyncio

import pytest

from ottla.backup.nodes import Nodes
from ottla.backup.restored_settings import configure
from ottla.cli.mirror import show
from ottla.cli.schemas.copy import _take_over
from ottla.client import OttlaError
from ottla.client.administration.schemas import ask_registry
from ottla.client.reports.mirrors import MirrorReport, TopicReport
from ottla.mirror import copier, cuts, registries
from ottla.mirror.access import AccessFollower
from ottla.protocol.mirror_state import Cut, GroupPosition, PartitionCut

from .sites import Sites, two_sites


def test_records_keep_their_offsets_and_bytes() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("plain", 2)
        await s.a.admin.create_topic("stamped", 1, config={"message.timestamp.type": "LogAppendTime"})
        await s.a.admin.create_topic("emptied", 1)
        await s.a.send("plain", b"one", None, b"", key=b"k", headers=[("h", b"1"), ("h", None)], timestamp_ms=5)
        await s.a.send("plain", *(b"%d" % n for n in range(9)), partition=1)
        await s.a.send("stamped", b"now")
        await s.a.send("emptied", b"gone", b"too")
        await s.a.admin.delete_records("plain", {1: 4})
        await s.a.admin.delete_records("emptied", {0: 2})
        for number in range(4):
            await s.a.transact("t", "plain", b"t%d" % number, aborts=number % 2 == 1)
        s.mirror()
        await s.b.next_cut()
        for topic in ("plain", "stamped", "emptied"):
            assert await s.b.records(topic) == await s.a.records(topic)
            assert await s.b.extent(topic) == await s.a.extent(topic)
        assert (await s.b.values("plain"))[3:5] == [b"t0", b"t2"]
        with pytest.raises(OttlaError, match="mirror main"):
            async with s.b.client.producer(delivery_timeout_s=2) as producer:
                await producer.send("plain", b"early")
        report = await s.b.report()
        assert (report.state, report.notices) == ("running", [])
        assert report.lag_s < 10

    two_sites(story)


def test_topics_partitions_configs_trims_and_groups_follow() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.alter_broker_config(None, {"log.retention.ms": 99_000_000})
        await s.a.admin.create_topic("orders", 1, config={"segment.ms": 5_000_000})
        await s.a.admin.create_topic("orders-test", 1)
        await s.a.send("orders", b"1", b"2", b"3")
        await s.a.admin.set_offsets("billing", {("orders", 0): 3})
        s.mirror(exclude=".*-test")
        await s.b.next_cut()
        assert await s.b.offsets("billing") == {("orders", 0): 3}
        await s.a.admin.create_topic("late", 1)
        await s.a.send("late", b"x")
        await s.a.admin.grow_topic("orders", 2)
        await s.a.send("orders", b"4", partition=1)
        await s.a.admin.delete_records("orders", {0: 1})
        await s.a.admin.set_offsets("billing", {("orders", 0): 2, ("orders", 1): 1})
        await s.b.next_cut()
        assert await s.b.topics() == ["late", "orders"]
        assert await s.b.extent("orders") == [(1, 3), (0, 1)]
        assert await s.b.offsets("billing") == {("orders", 0): 2, ("orders", 1): 1}
        await s.a.admin.alter_topic_config("orders", {"segment.ms": None, "max.message.bytes": 5_000})
        await s.b.promote()
        configs = {each.name: each.value for each in await s.b.admin.topic_config("orders") if each.source == "topic"}
        assert configs == {"retention.ms": "99000000", "max.message.bytes": "5000"}
        await s.b.send("orders", b"5")
        assert await s.b.values("orders") == [b"2", b"3", b"5", b"4"]

    two_sites(story)


def test_permissions_users_quotas_schemas_and_queues_follow() -> None:
    async def story(s: Sites) -> None:
        a, b = s.a.admin, s.b.admin
        for user in ("ann", "bob"):
            await a.add_user(user, "a long password")
            await a.grant(user, "read", "topic:jobs")
        await a.add_token("ann", expires_s=3_600)
        await a.set_quota({"producer_byte_rate": 1e6}, user="ann")
        await b.grant("local", "read", "topic:jobs")
        for kind in ("int", "long"):
            await ask_registry(s.a.client.cluster, "POST", "subjects", kind, "versions", body={"schema": f'"{kind}"'})
        await a.create_topic("jobs", 1)
        await s.a.send("jobs", b"1", b"2", b"3")
        await a.set_queue("workers", attempts=7)
        async with s.a.client.queue("jobs", group="workers") as queue:
            jobs = [await queue.take() for _ in range(3)]
            await jobs[1].ack()
        s.mirror()
        await s.b.next_cut()
        assert await b.list_users() == await a.list_users()
        assert await b.list_tokens() == await a.list_tokens()
        assert await b.list_quotas() == await a.list_quotas()
        assert await b.group_config("workers") == await a.group_config("workers")
        theirs = await registries.read_cluster(s.a.client.cluster)
        with pytest.raises(OttlaError, match="copies schemas into this registry"):
            await _take_over(s.b.client, theirs, dry_run=False)
        assert await ask_registry(s.b.client.cluster, "GET", "mode") == {"mode": "IMPORT"}
        assert "1 ACL that the source lacks" in await s.b.problems()
        [token] = await b.list_tokens()
        for undone in (
            lambda: b.change_user("ann", password="another password"),
            lambda: b.remove_user("ann"),
            lambda: b.revoke("ann"),
            lambda: b.remove_token(token.token_id),
            lambda: b.set_quota({"producer_byte_rate": None}, user="ann"),
        ):
            with pytest.raises(OttlaError, match="the mirror would undo the change"):
                await undone()
        await b.add_user("operator", "a long password")
        await b.remove_user("operator")
        await a.remove_user("bob")
        await a.set_quota({"producer_byte_rate": None}, user="ann")
        await s.b.promote()
        assert [each.name for each in await b.list_users()] == ["ann"]
        assert sorted(each.principal for each in await b.list_acls()) == ["User:ann", "User:local"]
        assert await b.list_quotas() == ()
        added = await ask_registry(
            s.b.client.cluster, "POST", "subjects", "new", "versions", body={"schema": '"string"'}
        )
        assert added["id"] == 3
        async with s.b.client.queue("jobs", group="workers") as queue:
            assert sorted([(await queue.take()).value for _ in range(2)]) == [b"1", b"3"]

    two_sites(story)


def test_a_second_process_takes_over() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1")
        first = s.mirror()
        await s.b.next_cut()
        first.pause()
        await s.a.send("t", b"2")
        s.mirror()
        await s.b.next_cut()
        first.resume()
        assert (await first.task).code == "OTTLA-MIRROR-REPLACED"
        assert await s.b.values("t") == [b"1", b"2"]

    two_sites(story)


@pytest.mark.usefixtures("rare_syncs")
def test_a_source_that_has_lost_records_stops_only_that_partition() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("safe", 1, config={"flush": "ack"})
        await s.a.admin.create_topic("t", 1, config={"flush": "os"})
        await s.a.send("t", b"kept")
        await s.a.cluster.stop("b1")
        await s.a.start()
        await s.a.send("t", *[b"lost" * 2_000] * 30)
        running = s.mirror()
        await s.b.next_cut()
        running.kill()
        s.a.lose_unsynced_data()
        await s.a.start()
        survivors = await s.a.values("t")
        assert len(survivors) < 31
        await s.a.send("t", *[b"new"] * 40)
        await s.a.send("safe", b"goes on")
        s.mirror()
        await s.b.until_named(f"t-0 is stopped: the source has lost its records from offset {len(survivors)} on")
        await s.b.next_cut()
        assert (len(await s.b.values("t")), await s.b.values("safe")) == (31, [b"goes on"])
        assert "t-0 is not copied completely" in await s.b.refusal()
        await s.b.resync()
        await s.b.next_cut()
        assert await s.b.records("t") == await s.a.records("t")
        (saved,) = [name for name in await s.b.topics() if name.startswith("removed.")]
        assert [each[0] for each in (await s.b.records(saved))[0]] == list(range(len(survivors), 31))

    two_sites(story)


def test_records_that_were_deleted_before_their_copy_are_named() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1")
        running = s.mirror()
        await s.b.next_cut()
        running.kill()
        await s.a.send("t", b"2", b"3", b"4")
        await s.a.admin.delete_records("t", {0: 3})
        s.mirror()
        await s.b.next_cut()
        await s.b.next_cut()
        assert (await s.b.values("t"), await s.b.extent("t")) == ([b"4"], [(3, 4)])
        assert "deleted 2 offsets of t-0 before they were copied" in await s.b.problems()

    two_sites(story)


def test_a_partition_that_may_have_missed_a_tombstone_stops() -> None:
    async def story(s: Sites) -> None:
        configs = {"cleanup.policy": "compact", "delete.retention.ms": 2_000, "segment.ms": 1_000}
        await s.a.admin.create_topic("t", 1, config=configs | {"min.cleanable.dirty.ratio": 0.01})
        await s.a.send("t", b"alive", key=b"k")
        running = s.mirror()
        await s.b.next_cut()
        running.kill()
        await s.a.send("t", None, key=b"k")

        async def is_gone() -> bool:
            await s.a.send("t", b"more", key=b"other")
            return all(each[1] != b"k" for each in (await s.a.records("t"))[0])

        await s.a.until(is_gone, "compacted")
        s.mirror()
        await s.b.until_named("may have missed tombstones")
        await s.b.resync()
        await s.b.next_cut()
        assert {each[1] for each in (await s.b.records("t"))[0]} == {b"other"}

    two_sites(story, log_cleaner_backoff_ms=500)


def test_no_cut_lacks_a_key_that_the_source_has_compacted_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(s: Sites) -> None:
        is_compacted, ends = asyncio.Event(), []

        async def run_late(it: copier.Copier, run=copier.Copier.run) -> None:
            await is_compacted.wait()
            await run(it)

        def reached(it: cuts.CutTaker, view: cuts.SourceView, original=cuts.CutTaker._reached):
            found = original(it, view)
            ends.extend(found.values())
            return found

        async def is_gone() -> bool:
            await s.a.send("t", b"new", key=b"k")
            return (await s.a.records("t"))[0][0][0] > 0

        monkeypatch.setattr(copier.Copier, "run", run_late)
        monkeypatch.setattr(cuts.CutTaker, "_reached", reached)
        await s.a.admin.create_topic("t", 1, config={"cleanup.policy": "compact", "segment.ms": 1_000})
        await s.a.send("t", b"old", key=b"k")
        s.mirror()
        await s.b.until_named("the next cut waits")
        await s.a.until(is_gone, "compacted")
        is_compacted.set()
        await s.b.next_cut()
        assert min(ends) > (await s.b.records("t"))[0][0][0]

    two_sites(story, log_cleaner_backoff_ms=500)


def test_topics_that_cannot_be_copied_are_named_and_prevent_a_promotion() -> None:
    async def story(s: Sites) -> None:
        for name in ("again", "empty", "gone", "taken"):
            await s.a.admin.create_topic(name, 1)
            await s.a.send(name, b"old")
        await s.b.admin.create_topic("empty", 1)
        await s.b.admin.create_topic("taken", 1)
        await s.b.send("taken", b"own")
        s.mirror()
        await s.b.next_cut()
        for name in ("again", "gone"):
            await s.a.admin.delete_topic(name)
        await s.a.admin.create_topic("again", 1)
        await s.a.send("again", b"new", b"records")
        refusal = await s.b.refusal()
        assert "taken is not copied, because a topic of that name has other records here" in refusal
        assert "gone" not in refusal
        assert "topic rm" not in await s.b.problems()
        assert [await s.b.values(name) for name in ("empty", "gone", "taken")] == [[b"old"], [b"old"], [b"own"]]
        await s.b.admin.delete_topic("taken")
        await s.b.promote()
        assert (await s.b.values("again"), await s.b.values("gone")) == ([b"new", b"records"], [b"old"])

    two_sites(story)


@pytest.mark.slow
@pytest.mark.parametrize("is_behind", [False, True])
def test_the_copy_of_an_undeleted_topic_continues(is_behind) -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 2)
        mirror = s.mirror()
        for number in range(2):
            await s.a.transact("w", "t", b"committed")
            await s.a.transact("w", "t", b"aborted", aborts=True)
            await s.b.next_cut()
            if is_behind:
                mirror.kill()
                await s.a.send("t", b"not copied yet")
            await s.a.admin.delete_topic("t")
            await asyncio.sleep(20 * number)
            await s.a.admin.undelete_topic("t")
            await s.a.send("t", b"later")
            await s.a.admin.set_offsets("g", "latest", topics="t")
            mirror = s.mirror() if is_behind else mirror

            async def is_equal() -> bool:
                return await s.b.records("t") == await s.a.records("t")

            await s.b.until(is_equal, "copied")
        await s.b.promote()
        assert (await s.b.topics(), await s.b.offsets("g")) == (["t"], await s.a.offsets("g"))

    two_sites(story)


def test_a_pattern_that_matches_no_topic_is_named() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t1", 1)
        s.mirror(topics="t1.*,t2.*")
        await s.b.until_named("No topic of the source matches 't1.*,t2.*'")
        assert all(each.blocks for each in (await s.b.report()).notices)

    two_sites(story)


def test_loops_are_refused() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        s.mirror()
        await s.b.next_cut()
        assert (await s.mirror(s.b).task).code == "OTTLA-MIRROR-LOOP"
        await s.a.send("t", b"it is still the primary")

    two_sites(story)


def test_an_unavailable_partition_holds_the_cuts_back_only_for_a_while(monkeypatch) -> None:
    monkeypatch.setattr(cuts, "UNAVAILABLE_TIMEOUT_S", 8.0)

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("single", 3, 1)
        await s.a.admin.create_topic("t", 1, 3)
        s.mirror()
        await s.b.next_cut()
        s.a.cluster.kill("b2")
        await s.a.send("t", b"1")
        await s.b.next_cut()
        assert await s.b.values("t") == [b"1"]
        report = await s.b.report()
        assert report.lag_s > 8 > report.cut_age_s, "the lag is that of the last complete cut"

    two_sites(story, brokers=3)


def test_the_rate_limit_holds() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", *[bytes(10_000)] * 20)
        s.mirror(rate="20KB")
        await asyncio.sleep(5)
        assert 0 < len(await s.b.values("t")) <= 12
        await s.b.next_cut()
        assert len(await s.b.values("t")) == 20

    two_sites(story)


def test_an_idle_round_names_no_partition(monkeypatch) -> None:
    named, fetch = [], copier._Fetcher._fetch

    def counting(fetcher):
        named.append(len(fetcher._changed if fetcher._session_epoch else fetcher._owned))
        return fetch(fetcher)

    monkeypatch.setattr(copier._Fetcher, "_fetch", counting)

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 20)
        s.mirror()
        await s.b.next_cut()
        named.clear()
        await s.a.send("t", b"1")
        await s.b.next_cut()
        assert sum(named) == 1

    two_sites(story)


def test_a_topic_that_the_source_deletes_holds_back_neither_cuts_nor_the_promotion() -> None:
    async def story(s: Sites) -> None:
        for name in ("gone", "kept"):
            await s.a.admin.create_topic(name, 1)
            await s.a.send(name, b"1")
        s.mirror()
        await s.b.next_cut()
        await s.a.admin.delete_topic("gone")
        await s.b.next_cut(seconds=15)
        await s.b.promote()
        await s.b.send("gone", b"2")
        assert await s.b.values("gone") == [b"1", b"2"]

    two_sites(story)


def test_offsets_that_the_source_deletes_are_deleted_unless_the_group_has_moved_here() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 2)
        await s.a.send("t", b"1", b"2")
        for group in ("deleted", "partly", "moved"):
            await s.a.admin.set_offsets(group, {("t", 0): 1, ("t", 1): 0})
        first = s.mirror()
        await s.b.next_cut()
        first.kill()
        await s.b.admin.set_offsets("moved", {("t", 0): 2})
        for group in ("deleted", "moved"):
            await s.a.admin.delete_group(group)
        await s.a.admin.delete_offsets("partly", [("t", 0)])
        s.mirror()
        await s.b.next_cut()
        found = [await s.b.offsets(group) for group in ("deleted", "partly", "moved")]
        assert found == [{}, {("t", 1): 0}, {("t", 0): 2, ("t", 1): 0}]

    two_sites(story)


@pytest.mark.parametrize(
    ("before", "lag", "offset", "is_named"),
    [(0, 0, 100, False), (100, 20, 100, False), (0, 20, 0, True), (100, 120, 0, False), (100, -1, 0, False)],
    ids=["finished", "finished earlier", "unknown jobs are finished", "reset", "no lag"],
)
def test_the_lag_of_a_share_group_corrects_its_start_offset(before, lag, offset, is_named) -> None:
    previous = Cut(0, False, {"t": (PartitionCut(0, 100),)}, queues={"g": [GroupPosition("t", 0, before)]})
    progress = {"g": [GroupPosition("t", 0, 0)]}
    notices = cuts._apply_share_lags(progress, {"g": {("t", 0): lag}}, {("t", 0): 120}, previous)
    assert (progress["g"][0].offset, bool(notices)) == (offset, is_named)


def test_a_copy_that_is_deleted_returns_with_its_groups() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1")
        await s.a.admin.set_offsets("idle", {("t", 0): 1})
        s.mirror()
        await s.b.next_cut()
        await s.b.admin.delete_topic("t")
        await s.b.next_cut()
        assert (await s.b.values("t"), await s.b.offsets("idle")) == ([b"1"], {("t", 0): 1})

    two_sites(story)


def test_a_problem_of_all_topics_is_shown_once(capsys) -> None:
    topics = [TopicReport(name, 1, 0, "no broker responds") for name in "abcd"]
    show._show_topics(topics)
    shown = capsys.readouterr().out
    assert (shown.count("no broker responds"), "0" in shown) == (1, False)
    assert "copies nothing" in show._summary(MirrorReport("main", "old", "running", 9, 9, 0, topics, [], []))


def test_dormant_offsets_are_copied_and_end_with_their_group(monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.group.group_table.DEFAULT_RETENTION_MS", 60_000)

    async def story(s: Sites) -> None:
        async def is_dormant() -> bool:
            return (await s.a.admin.describe_group("monthly")).state == "Dormant"

        await s.a.admin.create_topic("t", 1)
        await s.a.send("t", b"1", b"2")
        await s.a.admin.set_offsets("monthly", {("t", 0): 1})
        await s.a.until(is_dormant, "dormant")
        s.mirror()
        for _ in range(2):
            await s.b.next_cut()
            assert await s.b.offsets("monthly") == {("t", 0): 1}
        await s.a.admin.delete_group("monthly")
        await s.b.next_cut()
        assert await s.b.offsets("monthly") == {}

    two_sites(story, offsets_retention_minutes=1, offsets_retention_check_interval_ms=1_000)


def test_a_kafka_group_loses_its_last_config_unless_that_was_set_here(monkeypatch) -> None:
    follow = AccessFollower._follow_group_configs
    monkeypatch.setattr(
        AccessFollower, "_follow_group_configs", lambda self, here, _, groups: follow(self, here, None, groups)
    )

    async def story(s: Sites) -> None:
        async def own_configs() -> dict[str, dict[str, str]]:
            return dict((await Nodes(s.b.client).read_metadata())[1].group_configs)

        async def is_removed() -> bool:
            return "copied" not in await own_configs()

        await s.a.admin.create_topic("t", 1)
        for site, group in ((s.a, "copied"), (s.b, "local")):
            await s.a.admin.set_offsets(group, {("t", 0): 0})
            await configure(site.client, {"consumer.session.timeout.ms": "50000"}, group=group)
        mirror = s.mirror()
        await s.b.next_cut()
        assert (await own_configs()).keys() == {"copied", "local"}
        mirror.kill()
        await configure(s.a.client, {}, group="copied")
        s.mirror()
        await s.b.until(is_removed, "removed")
        assert (await own_configs()).keys() == {"local"}

    two_sites(story)
