"""`ottla apply` and `ottla export` against simulated clusters."""

import asyncio
import json
import re
import tomllib
from pathlib import Path

import pytest

from ottla.cli.manifest import run
from ottla.client import OttlaError, connect
from ottla.client.administration.schemas import ask_registry
from ottla.client.cluster.connection import Connection
from ottla.connect.workers.groups import create_topics, group_of
from tests.cli.destructive_shell import SimulatedShell
from tests.helpers.owners import JAVA_REPARTITION, of_streams
from tests.mirror.sites import SMALL
from tests.simulation.signals import check
from tests.simulation.world import CLIENT

pytestmark = pytest.mark.slow


def record(name, **fields):
    return json.dumps({"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]})


WHOLE = f"""
[topics."pay.orders"]
partitions = "2"
retention.ms = "30d"
cleanup.policy = ["compact", "delete"]
flush = "ack"
"flush.ms" = 1500
min.cleanable.dirty.ratio = 0.0001
[topics.ledger]
key.index = true
protected = true
[topics.lookups]
key.index = true
protected = true
retention.ms = "default"
[queues."pay.workers"]
attempts = 3
rate = 20
dead_letters = "dlq.*"
[queues."tëa"]
consumer.session.timeout.ms = "1m"
[schemas."pay.orders-value"]
text = '{record("Order", price="Money")}'
references = {{ Money = "pay.money#1" }}
[schemas."pay.money"]
compatibility = "none"
text = '{record("Money", cents="string")}'
earlier = [{{ text = '{record("Money", cents="int")}' }}]
[schemas.":.test:a/b"]
type = "protobuf"
text = 'syntax = "proto3"; message A {{ string b = 1; }}'
[schemas.json]
type = "JSON"
text = '{{"type": "number", "maximum": 1.10, "title": "é"}}'
[users."pay.api"]
password_file = "pay.api.password"
[teams."pay.*"]
members = ["pay.api", "Role:pay"]
[[acls]]
who = "shop"
allow = "consume"
resources = ["pay.orders"]
groups = ["shop.*"]
[[acls]]
who = "*"
deny = "write,delete"
resources = ["topic:pay.orders"]
host = "10.0.0.0/8"
[[quotas]]
user = "pay.api"
produce = "10MB"
requests = 12.5
[[quotas]]
ip = "*"
connections = 1000
"""
EMPTY = "[topics]\n[queues]\n[schemas]\n[users]\n[teams]\n[acls]\n[quotas]"


class Operator(SimulatedShell):
    async def apply(self, text, options="", code=0):
        save("f.toml", text)
        return await self(f"apply f.toml {options}", code)

    async def export(self, options=""):
        return (await self(f"export {options}")).out

    async def refusal(self, text, options=""):
        before = await self.export()
        ended = await self.apply(text, options, 1)
        assert await self.export() == before
        return ended.err


def save(name, text, **how):
    Path(name).write_text(text, **how)


@pytest.fixture(autouse=True)
def _in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save("pay.api.password", "a-long-password\n")


def on_cluster(story, nodes=1):
    async def as_client(cluster):
        async with asyncio.timeout(600), connect(cluster.servers) as client:
            await story(client, Operator(cluster.servers))

    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, as_client(cluster))

    check(whole, settings=SMALL | {"num_partitions": 1}, brokers=nodes)


def test_only_a_declared_replication_keeps_a_topic_from_gaining_replicas():
    async def story(client, ottla):
        await ottla.apply("[topics.t]")
        exported = await ottla.export()
        assert tomllib.loads(exported)["topics"]["t"] == {"partitions": 1}
        await ottla.apply(exported, "--check")
        assert "replication default -> 1" in (await ottla.apply("[topics.t]\nreplication = 1")).out
        assert tomllib.loads(await ottla.export())["topics"]["t"] == {"partitions": 1, "replication": 1}

    on_cluster(story)


@pytest.mark.parametrize("options", ["", "--schemas schemas"])
def test_an_export_recreates_the_setup_in_an_empty_cluster(options):
    files = [WHOLE]

    async def story(client, ottla):
        planned = await ottla.apply(files[-1], "--dry-run")
        assert (await ottla.apply(files[-1], "--check", 1)).out == planned.out
        assert await ottla.export() == ""
        assert (await ottla.apply(files[-1])).out == planned.out
        files.append(await ottla.export(options))
        await ottla.apply(WHOLE, "--check --prune pay.")
        save("saved.toml", files[-1], encoding="utf-8-sig", newline="\r\n")
        await ottla("apply saved.toml --check --prune pay.")
        assert (await client.admin.describe_topic("pay.orders", current=True)).configs["retention.ms"] == "2592000000"
        assert (await client.admin.test_acl("pay.api", "read", "topic:dlq.pay.x")).allowed
        order = await ask_registry(client.cluster, "GET", "subjects", "pay.orders-value", "versions", "1")
        assert order["references"] == [{"name": "Money", "subject": "pay.money", "version": 1}]

    on_cluster(story)
    on_cluster(story)
    assert files[1] == files[2]


def test_a_run_continues_after_a_failure_at_any_step(monkeypatch):
    execute = run._execute

    async def lose_first_response(changes):
        async def lost():
            await changes[0].execute()
            raise OttlaError("the response was lost")

        await execute([changes[0]._replace(execute=lost), *changes[1:]])

    async def story(client, ottla):
        steps = (await ottla.apply(WHOLE, "--dry-run")).out.splitlines()
        for done in range(len(steps)):
            ended = await ottla.apply(WHOLE, code=1)
            assert (ended.out.splitlines(), "Repeat the command" in ended.err) == (steps[done:], True)
        await ottla.apply(WHOLE, "--check")

    monkeypatch.setattr(run, "_execute", lose_first_response)
    on_cluster(story)


def test_all_problems_are_found_before_the_first_change():
    wrong = [
        ("[topics.wide]", "replication = 9"),
        ("[topics.__audit]", ""),
        ('[topics."pay.orders"]', "partitions = 1"),
        ("[queues.q]", 'share.session.timeout.ms = "1s"'),
        ("[schemas.json]", "text = '\"int\"'"),
        ("[schemas.a]", "text = '{'"),
        ("[schemas.b]", "text = '\"int\"'\nreferences = { x = 'b' }"),
        ("[schemas.c]", "text = '\"Missing\"'\nreferences = { x = 'good' }"),
        ('[schemas."pay.money"]', "text = '\"int\"'\ncompatibility = 'FULL'"),
        ("[users.a]", "password_file = 'short'"),
        ("[users.b]", "password_env = 'OTTLA_NO_SUCH_VARIABLE'"),
        ("[[quotas]]", "user = 'a'\nconnections = 1"),
    ]

    async def story(client, ottla):
        await ottla.apply(WHOLE)
        save("short", "abc")
        text = "[topics.good]\n[schemas.good]\ntext = '\"int\"'\n" + "\n".join(map("\n".join, wrong))
        said = await ottla.refusal(text, "--allow-data-loss")
        assert [name for name, _ in wrong if not re.search(rf"f.toml:\d+: {name.strip('[]')}", said)] == [], said

    on_cluster(story)


def test_what_deletes_records_or_moves_keys_needs_its_flag():
    cases = [
        ("", "retention.ms = '8d'", True),  # the cluster's default is longer
        ("retention.ms = -1", "", True),
        ("retention.ms = '10d'", "", False),
        ("", "retention.bytes = '1GB'", True),
        ("", "cleanup.policy = 'compact'", True),
        ("", "retention.groups = ['g']", True),
        ("", "remote.storage.enable = false\nremote.log.delete.on.disable = true", True),
        ("protected = true", "", True),
        ("protected = true", "protected = false", False),
    ]

    async def story(client, ottla):
        await client.admin.alter_broker_config(None, {"log.retention.ms": 30 * 86_400_000})
        before, after = ("".join(f"[topics.t{n}]\n{it[side]}\n" for n, it in enumerate(cases)) for side in (0, 1))
        await ottla.apply(before + "[queues.q]\ndead_letters = 'dlq.q'")
        said = await ottla.refusal(after + "[queues.q]", "--allow-key-moves")
        assert [f"topic t{n}" in said for n in range(len(cases))] == [each[2] for each in cases]
        assert "drops failed jobs" in said
        unprotected = "[topics.t8]\nprotected = false\nretention.ms = 1"
        assert "is protected" in await ottla.refusal(unprotected, "--allow-data-loss")
        assert "is protected" in await ottla.refusal("[topics]", "--prune t --allow-data-loss")
        await ottla.apply(after, "--allow-data-loss")
        await ottla.apply(after, "--check")
        await ottla.apply(unprotected, "--allow-data-loss")
        assert "--allow-key-moves" in await ottla.refusal("[topics.t1]\npartitions = 2", "--allow-data-loss")

    on_cluster(story)


def test_a_topic_gets_partitions_replicas_and_an_index_in_one_run():
    async def story(client, ottla):
        await ottla.apply("[topics.t]\nreplication = 1")
        grown = "[topics.t]\npartitions = 2\nreplication = 3\nkey.index = true\nretention.ms = -1"
        await ottla.apply(grown, "--allow-key-moves")
        await ottla.apply(grown, "--check")
        assert "partition move" in await ottla.refusal(grown.replace("3", "2"))

    on_cluster(story, nodes=3)


def test_pruning_stays_within_its_prefix_and_the_sections_of_the_file():
    async def story(client, ottla):
        await ottla.apply(WHOLE)
        await ottla.apply(EMPTY, "--check")
        await ottla.apply("", "--check --prune pay.")
        await ottla.apply(EMPTY, "--check --prune connect --prune d")
        assert "deletes its records" in await ottla.refusal(EMPTY, "--prune pay.")
        assert "is used by" in await ottla.refusal(EMPTY, "--prune pay.money")
        steps = (await ottla.apply(EMPTY, "--prune 'pay.*' --allow-data-loss")).out
        assert steps.rindex("allow") < steps.index("deny")
        left = await ottla.export()
        assert "pay" not in left
        counts = {section: len(each) for section, each in tomllib.loads(left).items()}
        assert counts == {"topics": 2, "queues": 1, "schemas": 2, "acls": 1, "quotas": 1}
        assert [each.name for each in await client.admin.list_trash()] == ["pay.orders"]
        await client.admin.add_user("root", "a-long-password", is_super=True)
        assert "no super user" in await ottla.refusal(EMPTY, "--prune root")
        await client.admin.add_user("gone", "a-long-password")
        forgotten = '[users]\n[[acls]]\nwho = "gone"\nallow = "read"\nresources = ["topic:ledger"]'
        assert "still grants it permissions" in await ottla.refusal(forgotten, "--prune gone")

    on_cluster(story)


def test_what_others_manage_is_left_alone():
    async def story(client, ottla):
        admin = client.admin
        for name in ("a.app-roster", "a.app-n-changelog"):
            await admin.create_topic(name, config=of_streams("a.app", name))
        await admin.create_topic("a.java-n-repartition", config=JAVA_REPARTITION)
        for name in ("a.own-changelog", "a.own-status"):
            await admin.create_topic(name)
        await admin.set_offsets("a.java", "earliest", topics=["a.own-status"])
        await admin.create_topic("a.copy", config={"mirror.writer": "main"})
        await create_topics(client, group_of("a.workers"))
        await ask_registry(client.cluster, "POST", "subjects", "a.copy-value", "versions", body={"schema": '"int"'})
        await ottla.apply(text := '[topics."a.own-changelog"]\n[topics."a.own-status"]\n[queues."a.q"]\nattempts = 2')
        exported = await ottla.export()
        assert re.findall(r"\[.*", exported) == re.findall(r"\[.*", text)
        async with client.queue("a.own-status", group="a.q"):
            await admin.pause_queue("a.own-status", "a.q")
        assert sum(each.source == "group" for each in await admin.group_config("a.q")) > 2
        await admin.alter_topic_config("a.own-status", {"leader.replication.throttled.replicas": "*"})
        assert await ottla.export() == exported
        await ottla.apply(f"{text}\n[schemas]", "--check --prune a. --prune _")
        assert "other commands manage" in (await ottla.apply('[topics."a.own-status"]\nowner = "user"', "", 2)).err
        assert "managed by a mirror" in await ottla.refusal('[topics."a.copy"]\nflush = "ack"')

    on_cluster(story)


@pytest.mark.parametrize("count", [25, pytest.param(1000, marks=pytest.mark.nightly)])
def test_unchanged_topics_cost_no_requests(monkeypatch, count):
    sent, request = [], Connection.request

    async def story(client, ottla):
        await ottla.apply(text := "".join(f"[topics.t{n}]\nretention.ms = '1d'\n" for n in range(count)))
        monkeypatch.setattr(
            Connection, "request", lambda *given, **how: sent.append(given[1]) or request(*given, **how)
        )
        await ottla.apply(f"{EMPTY}\n{text}", "--check --prune t")
        assert 0 < len(sent) <= 20

    on_cluster(story)


def test_if_not_exists_keeps_what_exists():
    async def story(client, ottla):
        await ottla("topic create t --if-not-exists")
        assert (await ottla("user add u --generate --if-not-exists")).out
        before = await ottla.export()
        for line in ("topic create t -p 3", "topic create t -c retention.ms=1d", "user add u --generate --super"):
            assert "exists, but" in (await ottla(f"{line} --if-not-exists", 1)).err
        for line in ("topic create t -p 1 -c retention.ms=-1", "user add u --generate"):
            await ottla(line, 1)
            ended = await ottla(f"{line} --if-not-exists")
            assert (ended.out, "stays as it is" in ended.err) == ("", True)
        await ottla("topic create other -r 9 --if-not-exists", 1)
        assert await ottla.export() == before

    on_cluster(story)
