"""Connectors and applications with few permissions: where their positions are, and what one refusal names."""

import logging
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock

import msgspec
import pytest

from ottla.broker.http import connect_topics
from ottla.cli.connect import run as offsets_commands
from ottla.client import ConfigError, Fenced, NotAuthorized, OttlaError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import TableHeader
from ottla.client.spi.cluster import check_permission
from ottla.client.spi.connect_topics import positions_through_node, store_through_node
from ottla.client.spi.owners import claim
from ottla.common.owners import Owner
from ottla.connect import Source
from ottla.connect.capture.registry import TableRegistry
from ottla.connect.capture.topics import CaptureTopics
from ottla.connect.configuration import Configured, check_connector
from ottla.connect.needs import check_connectors
from ottla.connect.run import run
from ottla.connect.tasks.encoding import unit_key
from ottla.connect.tasks.source.offset_store import (
    ClusterOffsetStore,
    begin_anew,
    change_positions,
    forget_positions,
    move_to_group,
    read_positions,
)
from ottla.connect.tasks.supervisor import ConnectorStatus
from ottla.connect.workers.groups import create_topics, group_of
from ottla.connect.workers.rest.access import _refusals
from ottla.connect.workers.rest.problems import RestError
from ottla.connect.workers.start import run_worker
from ottla.connect.workers.statuses import Status
from ottla.connect.workers.task_program import TaskSpec, _remove
from ottla.mirror.settings import MirrorSettings
from ottla.streams import App
from ottla.streams.tools.dead_letters import retry
from ottla.streams.tools.reset import reset
from tests.connect.teams import Shared, in_background, shared_cluster
from tests.helpers.owners import OLD_CHANGELOG, OLD_REGISTRY
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    with shared_cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running


def lines_source(name: str, file: Path) -> Configured:
    return check_connector(name, {"use": "files-source", "files": str(file), "topic": name})


async def append_and_copy(shared: Shared, user: str, name: str, file: Path, line: str) -> None:
    with file.open("a") as opened:
        print(line, file=opened)
    with shared.login(user):
        async with in_background(run([lines_source(name, file)], shared.servers)) as task:
            await shared.has(name, line.encode(), task)


async def grant_as_released(shared: Shared, user: str, name: str) -> None:
    async with shared.client() as admin:
        await admin.admin.grant(user, "read,write", "topic:connect-offsets")
        await admin.admin.grant(user, "create", "cluster")
        await admin.admin.grant(user, "write", [f"topic:{name}", f"transactional-id:connect-{name}"])


async def test_positions_stay_whoever_runs_the_connector(shared: Shared, tmp_path: Path) -> None:
    name, file = "pay.log", tmp_path / "a.log"
    await shared.add_user("pay", is_team=True)
    await shared.add_user("before")
    await grant_as_released(shared, "before", name)
    await append_and_copy(shared, "before", name, file, "one")
    assert await shared.values(f"connect-offsets.{name}") == []
    async with shared.client("pay") as team:
        assert await read_positions(team, name)  # before they have moved
    await append_and_copy(shared, "pay", name, file, "two")
    await append_and_copy(shared, "admin", name, file, "three")
    with pytest.raises(NotAuthorized, match=f"connect-offsets.{name}"):  # it would find only the position of "one"
        await append_and_copy(shared, "before", name, file, "four")
    await append_and_copy(shared, "pay", name, file, "five")
    assert await shared.values(name) == [b"one", b"two", b"three", b"four", b"five"]


async def test_a_deleted_offsets_topic_does_not_bring_back_the_shared_positions(shared: Shared, tmp_path: Path) -> None:
    name, file = "tax.log", tmp_path / "a.log"
    await shared.add_user("tax", is_team=True)
    await append_and_copy(shared, "admin", name, file, "one")
    await append_and_copy(shared, "tax", name, file, "two")
    async with shared.client() as admin:
        await admin.admin.delete_topic(f"connect-offsets.{name}")
        with pytest.raises(ConfigError, match=f"ottla topic undelete connect-offsets.{name}"):
            await append_and_copy(shared, "tax", name, file, "three")
        await admin.admin.undelete_topic(f"connect-offsets.{name}")
    await append_and_copy(shared, "tax", name, file, "four")
    assert await shared.values(name) == [b"one", b"two", b"three", b"four"]
    async with shared.client() as admin:
        await admin.admin.delete_topic(f"connect-offsets.{name}")
        await admin.admin.purge_trash(f"connect-offsets.{name}")
        for user in ("admin", "tax"):
            async with shared.client(user) as client:
                with pytest.raises(ConfigError, match="was deleted, with the positions"):
                    await ClusterOffsetStore(client, name).positions()
    async with shared.client("tax") as client:
        await client.admin.create_topic(f"connect-offsets.{name}", 1, config={"cleanup.policy": "compact"})
        assert [each["byte"] for each in (await ClusterOffsetStore(client, name).positions()).values()] == [4]


async def test_the_command_offsets_names_a_deleted_offsets_topic(shared: Shared, tmp_path: Path, capsys) -> None:
    await shared.add_user("fee", is_team=True)
    await append_and_copy(shared, "fee", "fee.log", tmp_path / "a.log", "one")
    async with shared.client() as admin:
        await admin.admin.delete_topic("connect-offsets.fee.log")
    assert await shared.command("fee", "connect offsets fee.log") != 0
    assert "ottla topic undelete connect-offsets.fee.log" in capsys.readouterr().err


async def test_a_move_takes_all_positions_once_and_only_the_connectors_own(
    shared: Shared, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connect_topics, "PAGE_BYTES", 1)
    await shared.add_user("hr", is_team=True)
    async with shared.client() as admin:
        for name in ("hr.x", "other.x"):
            store = ClusterOffsetStore(admin, name)
            await store.positions()
            async with store.begin() as outputs:
                for unit in "abc":
                    outputs.store(unit, f"{name} {unit}")
                await outputs.drain()
        await admin.admin.create_topic("connect-offsets.hr.x", 1, config={"cleanup.policy": "compact"})  # then it died
        assert len(await read_positions(admin, "hr.x")) == 3
    async with shared.client("hr") as team:
        with pytest.raises(NotAuthorized):
            await positions_through_node(team.cluster, "other.x", waits=False)
        assert sorted((await ClusterOffsetStore(team, "hr.x").positions()).values()) == ["hr.x a", "hr.x b", "hr.x c"]
        await forget_positions(team, "hr.x")
        assert await ClusterOffsetStore(team, "hr.x").positions() == {}


async def test_a_team_is_told_how_its_workers_continue_at_the_positions_of_the_default_group(
    shared: Shared, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    await shared.add_user("ops", is_team=True)
    async with shared.client("ops") as team:
        store = ClusterOffsetStore(team, "ops.x")
        await store.positions()
        async with store.begin() as outputs:
            outputs.store("a", 1)
            await outputs.drain()
        with pytest.raises(ConfigError, match="positions in the worker group connect") as refused:
            await ClusterOffsetStore(team, "ops.x", "ops.w", "ops.w-offsets").positions()
        await create_topics(team, group := group_of("ops.w"))
        move = refused.value.hint.splitlines()[0].partition("ottla ")[2] + " --group ops.w --yes"
        default, own = ("connect", "connect-offsets"), (group.name, group.offsets)
        for old, new, advice in (
            (own, default, "swapped"),
            (default, default, "--group"),
            (("ops.typo", "ops.typo-offsets"), own, "in the worker group connect"),
        ):
            with pytest.raises(ConfigError, match=advice) as refused:
                await move_to_group(team, "ops.x", old, new)
            assert "--reset" not in str(refused.value)
        with pytest.raises(NotAuthorized, match=r"Check the name conect: ops\.x has positions in connect"):
            await offsets_commands._check_may_move(team, "ops.x", group_of("conect"), group)
        monkeypatch.setattr(
            offsets_commands, "restart_in_workers", restart := Mock(wraps=offsets_commands.restart_in_workers)
        )
        assert await shared.command("ops", move) == 0
        assert [each.args[2].name for each in restart.call_args_list] == ["connect", "ops.w"]
        said = capsys.readouterr().err
        assert "Moved 1 position. ops.x continues in the worker group ops.w at its next start." in said
        assert "ottla connect stop ops.x --group connect" in said
        assert "move it again, with --move-from ops.w" in said
        assert list((await ClusterOffsetStore(team, "ops.x", group.name, group.offsets).positions()).values()) == [1]
        with pytest.raises(ConfigError, match="moved already"):
            await move_to_group(team, "ops.x", default, own)
        with pytest.raises(Fenced):  # noqa: PT012
            async with store.begin() as outputs:
                outputs.store("a", 2)
                await outputs.drain()
    async with shared.client("ops") as team:
        with shared.login("ops"), pytest.raises(ConfigError, match="moved out of") as refused:
            await run([lines_source("ops.x", Path("none"))], shared.servers)
        assert await shared.command("ops", refused.value.hint.splitlines()[0].partition("ottla ")[2] + " --yes") == 0
        assert list((await ClusterOffsetStore(team, "ops.x").positions()).values()) == [1]
    with shared.login("ops"), pytest.raises(ConfigError, match=r"--move-from connect --group ops\.w\n") as refused:
        await run([lines_source("ops.x", Path("none"))], shared.servers, group=group)
    assert Status(ConnectorStatus.FAILED, "", "", str(refused.value)).advice[-1].endswith("--reset --group ops.w")
    assert await shared.command("ops", "connect offsets ops.x --reset --group ops.w --yes") == 0
    assert "Its positions in the worker group connect are unchanged." in capsys.readouterr().err
    async with shared.client("ops") as team:
        assert await ClusterOffsetStore(team, "ops.x", group.name, group.offsets).positions() == {}


class Slotted(Source):
    removals: ClassVar[list[str]] = []

    async def remove(self) -> bool:
        self.removals.append("dropped")
        return True

    async def describe_resources(self) -> str:
        return "The slot s stays."


async def test_a_removal_leaves_what_another_group_may_use(shared: Shared, caplog: pytest.LogCaptureFixture) -> None:
    async def removals(group: str) -> int:
        spec = TaskSpec("slotted", 0, {}, "", group, f"{group}-offsets", {}, is_removed=True)
        await _remove(admin, Mock(make=Slotted), spec)
        return len(Slotted.removals)

    async with shared.client() as admin:
        for group in ("one", "two"):
            await create_topics(admin, group_of(group))
        assert await removals("two") == 0  # its namesake may be in a group that the user cannot see
        assert "The slot s stays." in caplog.text
        await change_positions(admin, "slotted", {unit_key("slotted", ""): 1}, "one", "one-offsets")
        await begin_anew(admin, "slotted", "two", "two-offsets")
        assert await removals("two") == 0
        await move_to_group(admin, "slotted", ("one", "one-offsets"), ("two", "two-offsets"))
        assert await removals("one") == 0
        await forget_positions(admin, "slotted", "two", "two-offsets")
        assert await removals("one") == 0
        assert await removals("two") == 1


async def test_postgres_does_not_recreate_the_slot_of_another_group(shared: Shared) -> None:
    source = check_connector("db", {"use": "postgres-source", "url": "postgresql://", "tables": ["t"]}).make()
    position = {"lsn": "0/1", "slot": "s", "publication": "s", "system": "7"}
    async with shared.client() as admin:
        source.attach(admin)
        await create_topics(admin, group_of("old"))
        await change_positions(admin, "db", {unit_key("db", ""): position}, "old", "old-offsets")
        for other in (("old-offsets", "7", "s"), ("new-offsets", "8", "s"), ("new-offsets", "7", "t")):
            await source._check_other_groups(*other)
        with pytest.raises(ConfigError, match=r"(?s)--move-from old.*--group old --reset"):
            await source._check_other_groups("new-offsets", "7", "s")
    source.stored_positions = [position]
    assert source.shares_resources(position)
    assert not source.shares_resources({**position, "system": "8"})


async def test_postgres_recreates_a_slot_only_after_a_reset_if_it_cannot_see_all_groups(shared: Shared) -> None:
    source = check_connector("eu.db", {"use": "postgres-source", "url": "postgresql://", "tables": ["t"]}).make()
    positions = {unit_key("eu.db", ""): {"lsn": "0/1", "slot": "s", "publication": "s", "system": "7"}}
    await shared.add_user("eu", is_team=True)
    async with shared.client() as admin, shared.client("eu") as team:
        for group in ("hidden", "eu.w"):
            await create_topics(admin, group_of(group))
        await change_positions(admin, "eu.db", positions, "hidden", "hidden-offsets")
        source.attach(team)
        with pytest.raises(ConfigError, match=r"(?s)may not read.*--move-from GROUP.*pg_drop_replication_slot"):
            await source._check_other_groups("eu.w-offsets", "7", "s")
        await change_positions(team, "eu.db", positions, "eu.w", "eu.w-offsets")
        await forget_positions(team, "eu.db", "eu.w", "eu.w-offsets")
        await source._check_other_groups("eu.w-offsets", "7", "s")


@pytest.mark.parametrize(("user", "first", "second"), [("up", "connect", "up.w"), ("down", "down.w", "connect")])
async def test_a_source_begins_anew_in_another_group_only_on_purpose(
    shared: Shared, user: str, first: str, second: str, tmp_path: Path
) -> None:
    async def copy(source: Configured, group: str, topic: str, count: int) -> None:
        async def is_copied() -> bool:
            return task.done() or len(await shared.values(topic)) == count

        async with in_background(run([source], shared.servers, group=group_of(group))) as task:
            await until(is_copied)
            assert not task.done()

    await shared.add_user(user, is_team=True)
    (file := tmp_path / "a.log").write_text("tea\n")
    source = lines_source(name := f"{user}.x", file)
    with shared.login(user):
        await copy(source, first, name, 1)
        with pytest.raises(ConfigError, match=f"--group {first}\n") as refused:
            await run([source], shared.servers, group=group_of(second))
        assert await shared.values(name) == [b"tea"]
        assert await shared.command(user, refused.value.hint.rpartition("ottla ")[2] + " --yes") == 0
        await copy(source, second, name, 2)
        async with shared.client(user) as team:
            assert await read_positions(team, name, group_of(first).offsets)  # the reset was that of the second
        namesake = check_connector(name, {"use": "files-source", "files": str(file), "topic": f"{user}.other"})
        await copy(namesake, f"{user}.third", f"{user}.other", 1)


async def test_a_connector_outside_the_prefix_keeps_its_name_and_positions(shared: Shared, tmp_path: Path) -> None:
    await shared.add_user("heir", is_team=True)
    await append_and_copy(shared, "admin", "logs", file := tmp_path / "a.log", "one")
    with pytest.raises(NotAuthorized) as refused:
        await append_and_copy(shared, "heir", "logs", file, "two")
    await shared.follow_advice(refused.value.hint)
    await append_and_copy(shared, "heir", "logs", file, "three")
    assert await shared.values("logs") == [b"one", b"two", b"three"]


async def test_a_worker_outlasts_a_missing_grant(shared: Shared, caplog: pytest.LogCaptureFixture) -> None:
    async def claims() -> int:
        assert not task.done()
        return sum(b"59]" in (value or b"") for value in await shared.values("gap.w-status"))

    async def has_new_claim() -> bool:
        return await claims() > before

    await shared.add_user("gap", is_team=True)
    with shared.login("gap"):
        async with in_background(run_worker(shared.servers, group_of("gap.w"), "127.0.0.1:0")) as task:
            await until(claims)
            assert await shared.command("admin", "acl revoke gap team gap.*") == 0
            await until(lambda: task.done() or "state of connectors cannot be written" in caplog.text)
            assert "runs no tasks until" in caplog.text
            async with shared.client() as admin, admin.producer() as producer:  # a new claim shows that it works again
                async with admin.consumer("gap.w-status") as consumer:
                    claim = [record async for record in consumer.read_to_end()][-1]
                await producer.send("gap.w-status", None, key=claim.key)
            before = await claims()
            assert await shared.command("admin", "acl grant gap team gap.*") == 0
            await until(has_new_claim)


@pytest.mark.parametrize(
    ("user", "settings", "topic", "template"),
    [
        ("lite", {"use": "sqlite-source", "file": "absent.db"}, "t", "{table}"),
        ("gres", {"use": "postgres-source", "url": "postgresql:///absent"}, "public.t", "{schema}.{table}"),
    ],
)
async def test_a_source_with_default_topics_is_refused_at_its_start(
    shared: Shared, user: str, settings: dict[str, str], topic: str, template: str
) -> None:
    await shared.add_user(user, is_team=True)
    source = check_connector(f"{user}.x", {**settings, "tables": ["t"]})
    async with shared.client(user) as team:
        with pytest.raises(NotAuthorized) as refused:
            await check_connectors(team, [(source, ClusterOffsetStore(team, source.name))])
        assert f"ottla acl grant {user} produce {topic}" in refused.value.hint
        assert f'topic = "{user}.{template}"' in refused.value.hint
        topics = CaptureTopics(team, source.name, str, has_transforms=False)
        with pytest.raises(NotAuthorized, match="with the setting"):  # a table that a pattern has selected
            await topics.declare([CapturedTable(topic, "db", TableHeader("source", "", "t"), ())], (), may_share=False)


async def test_a_backup_and_a_mirror_of_the_shared_positions_have_the_moved_ones(
    shared: Shared, tmp_path: Path
) -> None:
    own = "connect-offsets.saved.x"
    await shared.add_user("saved", is_team=True)
    await append_and_copy(shared, "saved", "saved.x", tmp_path / "a.log", "one")
    before = await until(lambda: shared.values(own))  # its transaction marker may come after that of the record
    async with shared.client() as admin:
        await ClusterOffsetStore(admin, "other").positions()
    assert await shared.command("admin", f"backup create {tmp_path}/backup --topic connect-offsets") == 0
    restore = f"backup restore {tmp_path}/backup --topic connect-offsets --as old. --yes"
    assert await shared.command("admin", restore) == 0
    assert await shared.values(f"old.{own}") == before != []
    assert MirrorSettings(topics="connect-offsets").selected([own, "orders"]) == {own}
    assert MirrorSettings(exclude="connect-offsets").selected([own, "orders"]) == {"orders"}


async def test_a_team_retries_dead_letters_and_resets_its_application(shared: Shared, tmp_path: Path) -> None:
    def release(bad: str) -> App:
        app = App("web.app", on_error="dead_letter", guarantee="exactly_once")
        app.stream("web.in", value=str).map(lambda word: word * (1 // (word != bad)), name="check").to("web.out")
        return app

    await shared.add_user("web", is_team=True)
    (file := tmp_path / "a.log").write_text("oops\n")
    source = check_connector("web.x", {"use": "files-source", "files": str(file), "topic": "web.in", "format": "json"})
    with shared.login("web"):
        async with in_background(run([source], shared.servers)) as task:
            await shared.has("dlq.connect-web.x", b"oops", task)
        assert await shared.command("web", "connect dead web.x --retry --yes") == 0
        async with in_background(release("oops").serve(shared.servers, http=None, data=str(tmp_path))) as task:
            await shared.has("dlq.streams-web.app", b"oops", task)
    async with shared.client("web") as team:
        assert await retry(team, release("")) == (1, 0)
        assert (await reset(team, release(""), "earliest")).deleted == ["web.app-roster"]


async def test_the_permission_to_create_claims_only_what_is_presumed(shared: Shared) -> None:
    await shared.add_user("old")
    assert await shared.command("admin", "acl grant old read,write,create,delete topic:old-*") == 0
    async with shared.client("old") as client:
        await client.admin.create_topic("old-roster", 1, config=OLD_REGISTRY)
        for config, is_claimed in ((OLD_CHANGELOG, True), ({}, False)):
            topic = await client.admin.create_topic(f"old-{is_claimed}-changelog", 1, config=config)
            assert await claim(client.cluster, topic, Owner("streams", "old", "changelog")) == is_claimed


async def test_descriptions_follow_the_permissions_on_their_topics(shared: Shared) -> None:
    def table(topic: str) -> CapturedTable:
        return CapturedTable(topic, "db", TableHeader("source", "", "t"), ("id",), topic_id="id")

    await shared.add_user("crm", is_team=True)
    await shared.add_user("bi")
    async with shared.client("crm") as team, shared.client("bi") as reader, shared.client() as admin:
        for topic in ("crm.open", "crm.closed", "crm.later"):
            await TableRegistry(team, claims=True).put(table(topic))
        foreign = msgspec.json.encode(table("pay.t"))
        with pytest.raises(NotAuthorized):
            await store_through_node(team.cluster, "pay.t", foreign)
        with pytest.raises(OttlaError, match="no description of a table"):
            await store_through_node(team.cluster, "crm.open", foreign)
        await admin.admin.grant("bi", "describe", "topic:crm.*")
        registry = TableRegistry(reader)
        for topic in ("crm.open", "crm.later"):
            await admin.admin.grant("bi", "read", f"topic:{topic}")
            await registry.refresh([topic])
            assert registry.tables(topic, "id") == [table(topic)]
        assert registry.tables("crm.closed", "id") == []


@pytest.mark.parametrize("use", ["files-source", "sqlite-source"])
async def test_a_source_works_after_one_refusal(
    shared: Shared, use: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    user, file = use.partition("-")[0], tmp_path / "origin"
    if use == "files-source":
        file.write_text("tea\n")
        source = lines_source(f"{user}.t", file)
    else:
        with closing(sqlite3.connect(file)) as database:
            database.executescript("CREATE TABLE t(name TEXT PRIMARY KEY); INSERT INTO t VALUES ('tea')")
        source = check_connector(
            f"{user}.t",
            {"use": use, "file": str(file), "tables": ["t"], "append_only": True, "topic": "sqlite.{table}"},
        )
    await shared.add_user(user)
    with shared.login(user):
        with pytest.raises(NotAuthorized) as refused:
            await run([source], shared.servers)
        for line in await shared.follow_advice(refused.value.hint):
            assert all(word.endswith(f"{user}.t") for word in line.split()[4:]), line
        async with in_background(run([source], shared.servers)) as task:
            await shared.has(f"{user}.t", b"tea", task)
    async with shared.client(user) as client:
        await ClusterOffsetStore(client, source.name).positions()  # a later start checks the topic's settings
    assert [each for each in caplog.records if each.levelno >= logging.WARNING and "ottla.co" in each.name] == []


async def test_a_connector_without_permissions_does_not_stop_the_others(
    shared: Shared, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await shared.add_user("ads", is_team=True)
    (file := tmp_path / "a.log").write_text("tea\n")
    with shared.login("ads"):
        async with in_background(run([lines_source(name, file) for name in ("x", "ads.x")], shared.servers)) as task:
            await shared.has("ads.x", b"tea", task)
    assert "ottla acl grant ads write transactional-id:connect-x" in caplog.text


async def test_a_worker_runs_after_one_refusal(shared: Shared, tmp_path: Path) -> None:
    await shared.add_user("herd")
    with shared.login("herd"):
        with pytest.raises(NotAuthorized) as refused:
            await run_worker(shared.servers, group_of("herd"), "127.0.0.1:0")
        assert not any("*" in line for line in await shared.follow_advice(refused.value.hint))
        async with in_background(run_worker(shared.servers, group_of("herd"), "127.0.0.1:0")) as task:
            await shared.has("herd-status", b"slots", task)
    assert await shared.command("herd", "connect ls --group herd") == 0


@pytest.mark.parametrize("is_stateful", [False, True])
async def test_a_refused_dead_letter_ends_an_application_with_the_grant(
    shared: Shared, is_stateful: bool, tmp_path: Path
) -> None:
    user, calls = f"words{is_stateful:d}", []

    def checked(word: str) -> str:
        calls.append(word)
        return str(1 // (word != "bad"))

    app = App(user)
    words = app.stream(f"{user}.in", key=str, value=str).map(checked, on_error="dead_letter")
    (words.count("counts").map(str) if is_stateful else words).to(f"{user}.out")
    await shared.add_user(user)
    async with shared.client() as admin, admin.producer() as producer:
        for word in (b"good", b"bad"):
            await producer.send(f"{user}.in", word, key=word)
    with shared.login(user):
        for lacking in (f"{user}.in", app.dead_letters):
            with pytest.raises(NotAuthorized, match=lacking) as refused:
                await app.serve(shared.servers, http=None, data=str(tmp_path))
            assert any(app.dead_letters in line for line in await shared.follow_advice(refused.value.hint))
            if lacking != app.dead_letters:
                assert await shared.command("admin", f"acl revoke {user} write topic:{app.dead_letters}") == 0
        assert calls.count("good") == 1
        async with in_background(app.serve(shared.servers, http=None, data=str(tmp_path))) as task:
            await shared.has(app.dead_letters, b"bad", task)
            await until(lambda: shared.values(f"{user}.out"))


async def test_a_team_captures_an_empty_table_of_postgres(shared: Shared, url: str, database: Any) -> None:
    await database.execute("CREATE TABLE stock(id int PRIMARY KEY); CREATE TABLE items(id int PRIMARY KEY)")
    await database.execute("INSERT INTO items VALUES (4711)")
    await shared.add_user("pg", is_team=True)
    source = {"use": "postgres-source", "url": url, "tables": ["stock", "items"], "topic": "pg.{table}"}
    with shared.login("pg"):
        async with in_background(run([check_connector("pg.x", source)], shared.servers)) as task:
            await shared.has("pg.items", b"4711", task)
            await shared.has("connect-tables", b"pg.stock", task)


async def test_commands_warn_of_the_shared_group_and_repeat_the_teams_own(
    shared: Shared, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def output_of(line: str) -> str:
        await shared.command("site", f"connect {line}")
        return "".join(capsys.readouterr())

    await shared.add_user("site", is_team=True)
    (file := tmp_path / "site.toml").write_text('[site.logs]\nuse = "files-source"\nfiles = "a"\ntopic = "site.logs"')
    for line in ("ls", f"apply {file} -y", "pause site.logs", "start --http 127.0.0.1:0"):
        warning, advice, _ = (await output_of(line)).partition("ottla acl grant")
        assert advice
        assert "is shared" in warning
        assert "--group PREFIX.workers" in warning
    assert "is shared" not in await output_of("ls --group other")
    for line, hint in ((f"apply {file} -y", "start"), ("ls", "start"), ("show x", "ls"), ("pause x", "ls")):
        assert f"ottla connect {hint} --group site.workers" in await output_of(f"{line} --group site.workers")
    assert "in the worker group connect" in await output_of("offsets site.logs")
    async with shared.client("site") as team:
        with pytest.raises(RestError) as refused, _refusals():  # as at the port of a shared worker
            await check_permission(team.cluster, "read", "topic", "connect-configs")
    assert "is shared" in refused.value.hint
