"""A move team by team. A simulated cluster stands in for Kafka; test_from_kafka.py has the real one."""

import asyncio
import dataclasses

import pytest

from ottla.cli.mirror import changes
from ottla.mirror import process
from ottla.mirror.destination import Destination
from ottla.mirror.kafka_client import BrokerConnections, NotSupported, _Connection
from ottla.mirror.promotion import NotReady
from ottla.mirror.settings import MirrorSettings
from ottla.mirror.system_topics import select_topics
from ottla.protocol.mirror_state import MirrorState
from ottla.protocol.mirrors import OriginChange, TopicOrigin
from tests.mirror.sites import Sites, two_sites
from tests.mirror.states import behind


@pytest.fixture(autouse=True)
def _taken_for_kafka(monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_ottla(*_) -> None:
        return None

    monkeypatch.setattr(process, "ottla_source", no_ottla)


def go_back(s: Sites):
    return changes.go_back(s.b.client, None, None, None, None, appends=False, yes=True)


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["shop", pytest.param(None, marks=pytest.mark.nightly)])
def test_readers_that_stay_are_named_and_a_return_rewinds_none(pattern, capsys) -> None:
    async def story(s: Sites) -> None:
        for name in ("shop", "pay"):
            await s.a.admin.create_topic(name, 1)
        await s.a.send("shop", b"1", b"2", b"3")
        for group, offset in {"nightly": 1, "moved": 1, "weekly": 3, "live": 1}.items():
            await s.a.admin.set_offsets(group, {("shop", 0): offset})
        s.mirror()
        await s.b.next_cut()
        await s.b.promote(pattern)
        await s.b.send("shop", b"4")
        await s.b.admin.set_offsets("moved", {("shop", 0): 4})
        await s.a.admin.set_offsets("nightly", {("shop", 0): 3})
        async with (
            s.a.client.consumer("shop", group="live", auto_commit=False) as live,
            s.a.client.consumer("shop", group="new", start="earliest", auto_commit=False) as new,
        ):
            for each in (live, new):
                await anext(aiter(each))
            await s.b.until_named("since the promotion: live, new, nightly.")
            assert "since their topics were promoted: weekly." in await s.b.problems()
            await s.b.admin.set_offsets("live", {("shop", 0): 2})
            with pytest.raises(NotReady, match="members here or in Kafka: live"):
                await go_back(s)
            await s.b.admin.set_offsets("live", {("shop", 0): 1})
            await go_back(s)
        for group, offset in {"nightly": 3, "moved": 4, "weekly": 3, "live": 1}.items():
            assert await s.a.offsets(group) == {("shop", 0): offset}
        await asyncio.sleep(3 * process.CUT_S)
        assert "nightly" not in await s.b.problems()

    two_sites(story)
    assert "further in Kafka, and keep those offsets: nightly." in capsys.readouterr().err


@pytest.mark.slow
def test_a_canary_and_kafka_connect_prevent_neither_the_move_nor_the_return() -> None:
    async def story(s: Sites) -> None:
        busy = "__amazon_msk_canary", "connect-offsets", "connect-status"
        for name in ("shop", *busy):
            await s.a.admin.create_topic(name, 1)

        async def produce() -> None:
            while True:
                for name in busy:
                    await s.a.send(name, b"theirs")
                await asyncio.sleep(2)

        producing = asyncio.create_task(produce())
        s.mirror()
        await s.b.next_cut()
        await s.b.send("connect-offsets", b"ours")
        async with s.a.client.consumer(busy[0], group="canary", start="earliest", auto_commit=False) as canary:
            await anext(aiter(canary))
            for name in busy:
                assert name in await s.b.problems()
            await s.b.promote()
        await go_back(s)
        producing.cancel()
        assert b"ours" not in await s.a.values("connect-offsets")

    two_sites(story)


ORDINARY = {"canary-releases", "__debezium-heartbeat.shop", "_confluent-ksql-canary", "_schemas", "etl-offsets"}
SYSTEM = {"__strimzi_canary", "_redpanda_e2e_probe", "_confluent-metrics", "connect-offsets"}


@pytest.mark.parametrize(
    ("topics", "state", "also"),
    [
        (".*", {}, set()),
        ([".*", "connect-.*", "_confluent-metrics"], {}, {"connect-offsets", "_confluent-metrics"}),
        (".*", {"topics": dict.fromkeys(SYSTEM, behind(0))}, {"connect-offsets"}),
        (".*", {"is_from_ottla": True}, SYSTEM),
    ],
)
def test_system_topics_are_copied_or_named(topics, state, also) -> None:
    selected, notices = select_topics(MirrorSettings(topics=topics), MirrorState("main", **state), ORDINARY | SYSTEM)
    assert selected == ORDINARY | also
    assert all(name in str(notices) for name in SYSTEM - also)
    assert not any(each.blocks for each in notices)


@pytest.mark.slow
@pytest.mark.parametrize("lacks", ["topic ids", "Fetch 13"])
def test_a_source_without_topic_ids_is_refused_before_any_change(lacks, monkeypatch) -> None:
    ask_any, opened = BrokerConnections.ask_any, _Connection._open

    async def without_ids(self, api, version, **values):
        response = await ask_any(self, api, version, **values)
        if api != "metadata":
            return response
        return dataclasses.replace(response, topics=[dataclasses.replace(t, topic_id=None) for t in response.topics])

    async def with_old_fetch(self) -> None:
        await opened(self)
        self.versions[1] = range(4, 12)

    if lacks == "topic ids":
        monkeypatch.setattr(BrokerConnections, "ask_any", without_ids)
    else:
        monkeypatch.setattr(_Connection, "_open", with_old_fetch)

    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("shop", 1)
        error = await s.mirror().task
        assert isinstance(error, NotSupported)
        assert (lacks in str(error), "kafka-source" in error.hint) == (True, True)
        assert not await s.b.admin.list_topics(current=True)

    two_sites(story, seconds=20)


@pytest.mark.slow
def test_a_return_is_refused_if_a_later_copy_has_replaced_the_origin() -> None:
    async def story(s: Sites) -> None:
        await s.a.send("t", b"1")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote()
        topic = await s.b.client.cluster.current_topic("t")
        await Destination(s.b.client).alter_origins([OriginChange(topic.topic_id, "", "", TopicOrigin("site", "id"))])
        with pytest.raises(NotReady, match="fork from Kafka is unknown"):
            await go_back(s)

    two_sites(story)
