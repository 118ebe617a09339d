"""A plan foresees each refusal of a worker, and workers follow topics that change while they run."""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client.group import classic_membership
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, Count, Sum, session, sliding, tumbling
from ottla.streams.runtime import internal_topics
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.steps.topic_limits import TIMESTAMP
from ottla.streams.tools.checks import CHANGED, MISSING, REFUSALS, REFUSED
from ottla.streams.tools.dead_letters import retry, waiting_dead_letters
from ottla.streams.tools.plan import STAYS, plan
from tests.client.time_limit import limited
from tests.helpers.owners import of_streams
from tests.streams.runtime.stopping import stopped

pytestmark = pytest.mark.slow

MOVED = next(key for key in "abcdefghij" if [ottla.partition_for_key(key.encode(), n) for n in (2, 3)] == [0, 1])
"""A key that moves to another of the old partitions if a topic grows from 2 to 3."""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2, group_initial_rebalance_delay_ms=0) as running:
        yield running


class Operator:
    """Runs releases of applications."""

    def __init__(self, client: ottla.Client, servers: LocalCluster, data: Path) -> None:
        self.client, self.admin = client, client.admin
        self._servers, self._data = ",".join(servers), str(data)

    async def send(self, topic: str, key: str, value: Any = 1, **options: Any) -> None:
        async with self.client.producer(key=str, value=type(value)) as producer:
            await producer.send(topic, value, key, **options)

    async def values(self, topic: str) -> list[int]:
        async with self.client.consumer(topic, value=int) as consumer:
            return sorted([record.value async for record in consumer.read_to_end()])

    @asynccontextmanager
    async def running(self, app: App) -> AsyncIterator[ApplicationWorker]:
        assert not [change for change in await plan(self.client, app) if change.change in REFUSALS]
        worker = ApplicationWorker(app, self._servers, None, self._data)
        self.task = asyncio.create_task(worker.run())
        try:
            yield worker
        finally:
            await stopped(self.task)

    async def until(self, topic: str, count: int) -> list[int]:
        while True:
            if self.task.done():
                self.task.result()
            is_there = topic in {each.name for each in await self.admin.list_topics()}
            if is_there and len(found := await self.values(topic)) >= count:
                return found
            await asyncio.sleep(0.05)

    async def refused(self, app: App, what: str, name: str, change: str = REFUSED) -> str:
        """Return the error of a worker's start, which must be the first row of the plan."""
        first = (await plan(self.client, app))[0]
        assert first[:3] == (what, name, change)
        with pytest.raises(ottla.OttlaError) as refusal:
            await ApplicationWorker(app, self._servers, None, self._data).run()
        assert first.advice == str(refusal.value)
        return first.advice


@asynccontextmanager
async def operator(servers: LocalCluster, data: Path) -> AsyncIterator[Operator]:
    async with ottla.connect(servers) as client:
        yield Operator(client, servers, data)


def counting(name: str, *, moved: bool = False) -> App:
    app = App(name)
    records = app.stream(f"{name}-in", key=str, value=int)
    (records.repartition() if moved else records).count("counts").to(f"{name}-out")
    return app


# --- grown inputs ----------------------------------------------------------------------------------------------------


@limited
async def test_state_behind_a_repartition_topic_survives_a_grown_input(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(classic_membership, "METADATA_AGE_S", 0.1)
    app = counting("grown", moved=True)
    async with operator(servers, tmp_path) as op:
        await op.send("grown-in", "a")
        async with op.running(app) as worker:
            await op.until("grown-out", 1)
            await op.admin.grow_topic("grown-in", 3)
            await op.send("grown-in", "a", partition=2)
            assert await op.until("grown-out", 2) == [1, 2]
            assert worker.engine._senders("grown-counts-repartition") == {"grown-in": 3}
        await op.admin.grow_topic("grown-in", 5)
        await op.send("grown-in", "a", partition=4)
        async with op.running(app):
            assert await op.until("grown-out", 3) == [1, 2, 3]


@limited
async def test_a_store_on_a_grown_input_commits_no_wrong_count_and_its_remedy_keeps_the_data(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(internal_topics, "WATCH_S", 1000)  # only the commit can notice it
    async with operator(servers, tmp_path) as op:
        await op.send("keyed-in", MOVED)
        with pytest.raises(ottla.ConfigError, match="keyed-in has 3 partitions, but the store counts was built with 2"):  # noqa: PT012
            async with op.running(counting("keyed")):
                await op.until("keyed-out", 1)
                await op.admin.grow_topic("keyed-in", 3)
                await op.send("keyed-in", MOVED)
                await op.until("keyed-out", 2)
        assert await op.values("keyed-out") == [1]
        assert ".repartition()" in await op.refused(counting("keyed"), "input", "keyed-in")
        async with op.running(counting("keyed", moved=True)):
            assert await op.until("keyed-out", 2) == [1, 2]


@limited
async def test_the_remedy_for_a_grown_table_keeps_its_values(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(classic_membership, "METADATA_AGE_S", 0.1)
    monkeypatch.setattr(internal_topics, "WATCH_S", 1000)  # only the assignment of the new partition can show it
    old, new = App("priced"), App("priced")
    tables = (
        old.table("prices", key=str, value=int),
        new.stream("prices", key=str, value=int).repartition().table("prices"),
    )
    for app, table in zip((old, new), tables, strict=True):
        app.stream("orders", key=str, value=int).join(table, int.__mul__).to("bills")
    async with operator(servers, tmp_path) as op:
        await op.send("prices", MOVED, 7)
        await op.send("orders", MOVED, 2)
        with pytest.raises(ottla.ConfigError, match=r"prices has 3 partitions, but the store prices was built with 2"):  # noqa: PT012
            async with op.running(old):
                await op.until("bills", 1)
                await op.admin.grow_topic("prices", 3)
                await op.task
        await op.send("orders", MOVED, 3)
        async with op.running(new):
            assert await op.until("bills", 2) == [14, 21]


@limited
async def test_a_worker_continues_when_its_output_gets_stricter(servers: LocalCluster, tmp_path: Path) -> None:
    app = App("stamps")
    app.stream("stamps-in", value=int).to(output := "stamps-out")
    async with operator(servers, tmp_path) as op:
        await op.send("stamps-in", "a", 1)
        async with op.running(app):
            await op.until(output, 1)
            await op.admin.alter_topic_config(output, {"message.timestamp.before.max.ms": 3_600_000})
            await op.send("stamps-in", "a", 2, timestamp_ms=1_000_000_000_000)
            while 2 not in await op.until(output, 2):
                await asyncio.sleep(0.05)
        async with op.client.consumer(output, value=int) as consumer:
            headers = {record.value: record.headers async for record in consumer.read_to_end()}
    assert headers == {1: (), 2: ((TIMESTAMP, b"1000000000000"),)}


# --- refusals --------------------------------------------------------------------------------------------------------


@limited
async def test_missing_and_unequal_inputs_are_foreseen(servers: LocalCluster, tmp_path: Path) -> None:
    app = App("unequal")
    left = app.stream("left", key=str, value=int)
    left.join(app.table("right", key=str, value=int), int.__mul__).to("products")
    left.join(app.table("whole", key=str, value=int, global_table=True), int.__add__).to("sums")
    async with operator(servers, tmp_path) as op:
        await op.admin.create_topic("left", 3)
        await op.admin.create_topic("right", 2)
        await op.refused(app, "input", "whole", MISSING)
        await op.admin.create_topic("whole")
        assert "numbers of partitions differ: right 2, left 3" in await op.refused(app, "input", "right")
        assert not [topic for topic in await op.admin.list_topics() if topic.name.startswith("unequal")]


@limited
async def test_internal_topics_with_wrong_settings_or_partitions_are_foreseen(
    servers: LocalCluster, tmp_path: Path
) -> None:
    app, passage, changelog = counting("made", moved=True), "made-counts-repartition", "made-counts-changelog"
    async with operator(servers, tmp_path) as op:
        await op.admin.create_topic("made-in")
        await op.admin.create_topic(changelog, config={"retention.ms": 7 * 86_400_000, **of_streams("made", changelog)})
        assert "cleanup.policy=compact" in await op.refused(app, "topic", changelog)
        await op.admin.alter_topic_config(changelog, {"cleanup.policy": "compact,delete"})
        assert "may delete the values" in await op.refused(app, "topic", changelog)
        await op.admin.alter_topic_config(changelog, {"cleanup.policy": "compact"})
        await op.admin.create_topic(passage, config={"cleanup.policy": "compact", **of_streams("made", passage)})
        assert "cleanup.policy=delete" in await op.refused(app, "topic", passage)
        await op.admin.alter_topic_config(passage, {"cleanup.policy": "delete", "retention.ms": 86_400_000})
        assert "records before they are handled" in await op.refused(app, "topic", passage)
        await op.admin.alter_topic_config(passage, {"retention.ms": -1})
        await op.admin.grow_topic(passage, 3)
        assert f"{passage} 3, {changelog} 2" in await op.refused(app, "topic", passage)


@limited
async def test_a_changed_class_and_a_trimmed_position_are_foreseen(servers: LocalCluster, tmp_path: Path) -> None:
    def release(*fields: Any, key: type = str) -> App:
        app, basket = App("shop"), dataclasses.make_dataclass("Basket", fields)
        baskets = app.stream("items", key=key, value=int).aggregate("baskets", basket, lambda basket, _: basket)
        baskets.map(lambda _: 1).to("shop-out")
        return app

    old = release(("size", str, "small"))
    async with operator(servers, tmp_path) as op:
        for key in "abc":
            await op.send("items", key, partition=0)
        async with op.running(old):
            await op.until("shop-out", 3)
        output = await op.refused(release(("size", int, 0)), "store", "baskets", CHANGED)
        assert "cannot decode: 3 of 3 checked" in output
        assert "its value fails" in output
        assert "keys of type str" in await op.refused(release(("size", str, ""), key=int), "store", "baskets", CHANGED)
        added = await plan(op.client, release(("size", str, "small"), ("count", int, 0)))
        assert added[-1][:4] == ("store", "baskets", STAYS, "Stored values checked: 3.")
        await op.send("items", "a", partition=0)
        await op.admin.delete_records("items", {0: 4})
        assert "items-0 begins at offset 4, but the group is at 3" in await op.refused(old, "input", "items")


@limited
async def test_the_stores_of_all_kinds_of_steps_pass_the_checks(servers: LocalCluster, tmp_path: Path) -> None:
    app = App("kinds")
    records = app.stream("kinds-in", key=str, value=int)
    for name, kind in (
        ("fixed", tumbling("1d", grace=0)),
        ("sessions", session(gap="1d", grace=0)),
        ("sliding", sliding("1d", grace=0)),
    ):
        records.window(kind).agg(name, n=Count(), total=Sum()).final().to("kinds-windows")
    records.join(records.map(abs).key_by(str, key=str, value=int), int.__add__, within="1d", grace=0, name="pairs").to(
        "pairs"
    )
    records.table("newest", history="1d")
    seen = app.store("seen", key=str, value=int)
    records.process(lambda record, _: [record.at("1d"), 1], seen, on_time=lambda *_: []).to("kinds-out")
    async with operator(servers, tmp_path) as op:
        await op.send("kinds-in", "1")
        async with op.running(app):
            await op.until("kinds-out", 1)
            await op.until("pairs", 1)
        stores = {row.name: row for row in await plan(op.client, app) if row.what == "store"}
    assert {row.change for row in stores.values()} == {STAYS}
    assert {name for name, row in stores.items() if row.advice.endswith(": 0.")} == {"seen", "pairs-right-pending"}


@limited
async def test_missing_permissions_are_foreseen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (secret := tmp_path / "cluster.key").write_text("0123456789abcdef" * 2)
    app = counting("may")
    needs = [
        ("read", "group:may", ("application", "may")),
        ("write", "transactional-id:may-*", ("application", "may")),
        ("read", "topic:may-in", ("input", "may-in")),
        ("read", "topic:may-counts-*", ("topic", "may-counts-changelog")),
        ("write", "topic:may-out", ("output", "may-out")),
        ("write", "topic:may-counts-*", ("topic", "may-counts-changelog")),
        ("create", "topic:may-counts-*", ("topic", "may-counts-changelog")),
    ]
    with cluster(
        secret_file=str(secret), auto_create_topics_enable=False, group_initial_rebalance_delay_ms=0
    ) as servers:
        async with ottla.connect(servers) as client:
            await client.admin.create_topic("may-in")
            await client.admin.add_user("admin", "secret", is_super=True)
            await client.admin.add_user("worker", "secret")
            await client.admin.grant("worker", "describe", "topic:may-*")
            await client.admin.set_security_mode("on")
        async with ottla.connect(servers, user="admin", password="secret") as client:
            admin = Operator(client, servers, tmp_path)
            monkeypatch.setenv("OTTLA_USER", "worker")
            (password := tmp_path / "password").write_text("secret")
            monkeypatch.setenv("OTTLA_PASSWORD_FILE", str(password))
            assert "auto.create.topics.enable is false" in (await plan(client, app))[0].advice
            await client.admin.create_topic("may-out")
            async with operator(servers, tmp_path) as op:
                for operation, resource, subject in needs:
                    assert (await plan(op.client, app))[0][:3] == (*subject, REFUSED)
                    with pytest.raises(ottla.NotAuthorized, match=f"may not {operation}"):
                        await ApplicationWorker(app, ",".join(servers), None, str(tmp_path)).run()
                    await client.admin.grant("worker", operation, resource)
                await admin.send("may-in", "a")
                async with op.running(app):
                    admin.task = op.task
                    assert await admin.until("may-out", 1) == [1]


# --- changed types, and dead letters ---------------------------------------------------------------------------------


@limited
async def test_another_format_is_refused_although_it_decodes(servers: LocalCluster, tmp_path: Path) -> None:
    def release(kind: type) -> App:
        app = App("formats")
        records = app.stream("formats-in", key=str, value=kind)
        records.repartition().reduce("sums", max, value=kind).to("formats-out")
        records.window(session(gap="1h", grace=0)).reduce("visits", max, value=kind).final()
        records.process(lambda *_: [], app.store("seen", key=kind, value=str), on_time=lambda *_: [])
        records.join(app.stream("formats-other", key=str), max, within="1h", grace=0, name="pairs")
        return app

    async with operator(servers, tmp_path) as op:
        await op.send("formats-in", "a", 5)
        await op.send("formats-other", "b", 5)
        async with op.running(release(int)):
            await op.until("formats-out", 1)
        assert not [change for change in await plan(op.client, release(int)) if change.change in REFUSALS]
        changed = {change[1] for change in await plan(op.client, release(float)) if change.change == CHANGED}
        assert {"sums", "visits", "seen", "seen-timers", "pairs-left"} < changed
        assert any(name.endswith("-repartition") for name in changed)
        with pytest.raises(ottla.ConfigError, match="of type int, but this version needs float"):
            await ApplicationWorker(release(float), ",".join(servers), None, str(tmp_path)).run()


@limited
async def test_a_retry_repeats_no_part_of_a_record(servers: LocalCluster, tmp_path: Path) -> None:
    def release(bad: int) -> App:
        async def check(number: int) -> int:
            return number + 0 // (number - bad)

        app = App("parts", on_error="dead_letter")
        records = app.stream("parts-in", key=str, value=int)
        records.flat_map(lambda n: [n, n + 1]).map(check, name="several").to("parts-out")
        records.flat_map(lambda n: [n]).map(check, name="one").to("parts-out")
        return app

    async with operator(servers, tmp_path) as op:
        await op.send("parts-in", "a", 5)
        async with op.running(release(5)):
            await op.until("parts-out", 1)
            while len(await waiting_dead_letters(op.client, release(5))) < 2:
                await asyncio.sleep(0.05)
        with pytest.raises(ottla.ConfigError, match="reaches the step several in several parts"):
            await retry(op.client, release(0), "several")
        assert await retry(op.client, release(0), "one") == (1, 0)
        assert await op.values("parts-out") == [5, 6]
