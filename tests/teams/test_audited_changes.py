"""Each kind of change, over each protocol, gives exactly its lines in the audit log, and routine work gives none."""

import asyncio
import dataclasses
import json
import re
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from itertools import count
from typing import Any

import pytest

from ottla.broker.api import trash
from ottla.broker.api.request_table import REQUESTS
from ottla.broker.http.route_table import OF_CLIENTS
from ottla.broker.kafka.request_table import REQUESTS as KAFKA_REQUESTS
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security.audit import Audit, Audited
from ottla.broker.security.authorizer import Filtered
from ottla.cli.security.audit import _text
from ottla.client import OttlaError, connect, sync
from ottla.client.testing import cluster
from ottla.common.tasks import cancel_and_wait
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.rest.route_table import ROUTES as WORKER_ROUTES
from ottla.connect.workers.start import run_worker
from ottla.protocol.dry_runs import ValidateRequest
from ottla.protocol.group_admin import FindCoordinatorRequest
from ottla.protocol.jobs import OpenQueueRequest
from ottla.protocol.schemas import SchemasRequest
from tests.broker.http.rest.requests import ask
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.helpers.polling import until, wait_until
from tests.teams.shared_cluster import PASSWORD, Shared, shared  # noqa: F401

slow = pytest.mark.slow
MARKS = count()


def test_no_row_calls_a_change_a_read() -> None:
    for kind, row in [*REQUESTS.items(), *KAFKA_REQUESTS.items()]:
        needs = {getattr(need, "operation", "") for need in row.permissions if not isinstance(need, Filtered)}
        name = getattr(kind, "__name__", "")
        if needs & {"create", "delete", "alter", "alter-configs"} and kind not in ValidateRequest.__args__:
            assert row.audit not in (Audited.READ, Audited.ROUTINE) or name == "ScrubPartitionRequest", kind
    quiet = [it.path for it in OF_CLIENTS if it.method != "GET" and it.audit in (Audited.READ, Audited.ROUTINE)]
    quiet += [it.path for it in WORKER_ROUTES.values() if it.method != "GET" and not it.is_reported]
    assert {path.rpartition("/")[2] for path in quiet} == {
        *("login", "session", "worker-certificates", "validate", "{logger}"),
        *("records", "{key}", "transactions", "{topic}", "leases", "settle"),
    }


class Log:
    """Compares new lines of ``__audit``, as ``ottla audit`` prints them, with patterns in which * is any text."""

    def __init__(self, teams: Shared, client: sync.Client, consumer: Any) -> None:
        self.teams, self.client, self.admin, self._records = teams, client, client.admin, iter(consumer)

    def _new(self) -> Iterator[Any]:
        self.admin.set_quota({"produce": 1e9}, user=(mark := f"mark{next(MARKS)}"))
        while mark not in (record := next(self._records)).value.decode():
            assert not any(secret in record.value.decode() for secret in (PASSWORD, *self.teams.tokens.values()))
            if not json.loads(record.value)["resource"].startswith("topic:__"):
                yield record

    @contextmanager
    def gets(self, port: str, *patterns: str, user: str = "admin", of: str = "") -> Iterator[None]:
        list(self._new())
        yield
        records = [each for each in self._new() if json.loads(each.value)["resource"].startswith(of)]
        found = [" ".join([json.loads(it.value).get("port", ""), *_text(it).decode().split()[1:]]) for it in records]
        wanted = [f"{port} {user} 127.0.0.1 done {each}" for each in patterns]
        assert len(found) == len(wanted), "\n".join(found)
        for line, pattern in zip(found, wanted, strict=True):
            assert re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), line), line

    def fill(self, topic: str) -> None:
        self.admin.create_topic(topic, partitions=1)
        with self.client.producer() as producer:
            for _ in range(9):
                producer.send(topic, b"x")

    def open_queue(self, topic: str, group: str) -> None:
        self.admin.create_topic(topic, partitions=1)
        self.send("admin", FindCoordinatorRequest((group,)))
        while (error := self.send("admin", OpenQueueRequest(group, (topic,))).error).retriable:
            pass
        assert not error
        self.http(f'POST /v1/queues/{topic} {{"value": {{"data": 1}}}}')

    def send(self, user: str, request: Any) -> Any:
        async def exchange() -> Any:
            async with connect(self.teams.running, token=self.teams.tokens[user]) as client:
                return (await client.cluster.ask_any(request, timeout_s=60)).response

        return asyncio.run(exchange())

    def http(self, row: str, address: str = "", user: str = "admin") -> None:
        method, path, *body = row.split(" ", 2)
        headers = {"Authorization": f"Bearer {self.teams.tokens[user]}", "Content-Type": "application/json"}
        url = f"http://{address or self.teams.running.servers[0]}{path}"
        urllib.request.urlopen(
            urllib.request.Request(url, "".join(body).encode() or None, headers, method=method)
        ).close()


@pytest.fixture
def log(shared: Shared) -> Iterator[Log]:  # noqa: F811
    with shared.connect("admin") as client:
        wait_until(lambda: "__audit" in {each.name for each in client.admin.list_topics()})
        with client.consumer("__audit") as consumer:
            yield Log(shared, client, consumer)


def steps(story: str) -> list[list[str]]:
    """Return each action of a story, followed by its indented lines."""
    return [[line.strip() for line in step.splitlines()] for step in re.split(r"\n(?! )", story.strip())]


COMMANDS = """
topic create new
    create topic:new (partitions=1)
topic trim t --to 2 --dry-run
topic trim t --to 2 -y
    trim topic:t t-0: 0 -> 2
group seek g --to t:0:3 -y
    seek group:g t-0: none -> 3
group seek g --to end --dry-run
group seek g --to end -y
    seek group:g t-0: 3 -> 9
group rm g --dry-run
group rm g -y
    delete group:g t-0: 9 -> none
group seek q --to end -y
    seek group:q jobs-0: 0 -> 1
schema add t-value s.avsc
    create subject:t-value version: none -> 1, id: none -> *
schema add t-value s.avsc
schema rm t-value --for-good -y
    delete subject:t-value id of version 1: * -> none
    purge subject:t-value id of version 1: * -> none
topic rm new --for-good -y
    delete topic:new partitions: 1 -> none, replicas: 1 -> none, id: *
    purge topic:new (id=*)
topic rm t -y
    delete topic:t partitions: 1 -> none*
topic undelete t
    create topic:t (partitions=1)
    alter-configs topic:t (restore.backup=*
    undelete topic:t (offsets=7) name: t -> t, id: * -> *
"""


@slow
def test_commands_and_the_sdk(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trash, "POLL_S", 0)
    log.fill("t")
    log.open_queue("jobs", "q")
    (log.teams.directory / "s.avsc").write_text('"string"')
    for words, *lines in steps(COMMANDS):
        with log.gets("sdk", *lines):
            code, output = log.teams.command("admin", words)
            assert code == 0, output
    log.admin.set_offsets("g", {("t", 0): 4})
    with log.gets("sdk", "delete-offsets group:g t-0: 4 -> none"):
        log.admin.delete_offsets("g", "t")
    with log.gets("sdk", "alter-configs group:q *", "delete group:q jobs-0: 1 -> none"):
        log.admin.delete_group("q")
    with log.gets("sdk", "alter-configs cluster (*) log.retention.ms: none -> -1"):
        log.admin.alter_broker_config(None, {"log.retention.ms": -1})
    with log.gets("sdk"), pytest.raises(OttlaError):
        log.admin.delete_group("missing")
    with log.gets("http", "abort transactional-id:x (epoch=*)"), pytest.raises(OttlaError):  # noqa: PT012, SIM117
        with log.client.transaction("x") as transaction:
            transaction.send("t", b"x")
            wait_until(lambda: any(it.state == "Ongoing" for it in log.admin.list_transactions().transactions))
            log.http("POST /v1/transactions/x/abort")


ROUTES = f"""
POST /v1/topics {{"topic": "web", "configs": {{"retention.ms": "-1"}}}}
    create topic:web (partitions=1)
PATCH /v1/topics/web/configs {{"configs": {{"retention.ms": "60000"}}}}
    alter-configs topic:web (retention.ms=60000) retention.ms: -1 -> 60000
POST /v1/topics/web/records {{"value": {{"data": 1}}}}
POST /v1/groups/web/offsets {{"to": "end", "topic": "web"}}
    seek group:web web-0: none -> 1
DELETE /v1/groups/web
    delete group:web web-0: 1 -> none
POST /v1/topics/web/partitions {{"total": 2}}
    alter topic:web (partitions=2) partitions: 1 -> 2
DELETE /v1/topics/web?dry_run=true
DELETE /v1/topics/web
    delete topic:web partitions: 2 -> none, *retention.ms: 60000 -> none
POST /v1/users {{"user": "eve", "password": "{PASSWORD}"}}
    alter user:eve (password*)
PATCH /v1/users/eve {{"password": "{PASSWORD}2"}}
    alter user:eve (password)
POST /v1/tokens {{"user": "eve"}}
    create token:* (user=eve)
POST /v1/acls {{"user": "eve", "operations": "read", "resources": ["topic:x"]}}
    create acl (allow User:eve read topic:x)
DELETE /v1/acls?user=eve&operations=read&resource=topic:x
    delete acl (allow User:eve read topic:x)
POST /v1/quotas {{"user": "eve", "produce": 5}}
    alter quota:user=eve (*producer_byte_rate: none -> 5*
DELETE /v1/quotas?user=eve
    alter quota:user=eve (*producer_byte_rate: 5.0 -> none*
DELETE /v1/users/eve
    delete user:eve super: false -> none
DELETE /v1/refusals
    delete refusals
POST /subjects/web/versions {{"schema": "\\"int\\""}}
    create subject:web version: none -> 1, *
POST /subjects/web/versions {{"schema": "\\"long\\""}}
    create subject:web version: 1 -> 2, *
POST /subjects/web {{"schema": "\\"int\\""}}
PUT /config/web {{"compatibility": "NONE", "defaultMetadata": {{"properties": {{"key": "{PASSWORD}"}}}}}}
    alter-configs subject:web compatibility_level: none -> NONE, default_metadata: none -> [hidden]
DELETE /config/web
    alter-configs subject:web compatibility_level: NONE -> none, *
PUT /mode {{"mode": "READWRITE"}}
    alter-configs registry mode: none -> READWRITE
DELETE /subjects/web/versions/2
    delete subject:web id of version 2: * -> none
"""


@slow
def test_http_and_the_registry(log: Log) -> None:
    for row, *lines in steps(ROUTES):
        with log.gets("http", *lines):
            log.http(row)
    path, claimed = ("subjects", "a.t-value", "versions"), ("User:b", "elsewhere", "", "http")
    with log.gets("sdk", "create subject:a.t-value *", user="a"):
        log.send("a", SchemasRequest("POST", path, {}, rb'{"schema": "\"int\""}', sender=claimed))


def built(kind: Any, given: dict[str, Any]) -> Any:
    """Return one of kio's messages. A dictionary in ``given`` stands for an array with one element."""
    usual = {
        "timeout": timedelta(seconds=60),
        "validate_only": False,
        "partition_index": 0,
        "committed_metadata": "",
        "member_id": "",
    }
    fields = {each.name: usual[each.name] for each in dataclasses.fields(kind) if each.name in usual}
    return kind(
        **fields | {name: (built(inner(kind, name), it),) if isinstance(it, dict) else it for name, it in given.items()}
    )


def commit(offset: int, group: str = "k", topic: str = "k", partition: int = 0) -> dict[str, Any]:
    return {
        "group_id": group,
        "topics": {"name": topic, "partitions": {"partition_index": partition, "committed_offset": offset}},
    }


def config(**entry: Any) -> dict[str, Any]:
    return {"resources": {"resource_type": 2, "resource_name": "k", "configs": entry}}


ACL = {"resource_type": 2, "resource_name": "k", "principal": "User:k", "host": "*"}
READ = {"operation": 3, "permission_type": 3}
KAFKA = [
    (
        "CREATE_TOPICS",
        4,
        {"topics": {"name": "k2", "num_partitions": 1, "replication_factor": 1, "assignments": (), "configs": ()}},
        "create topic:k2 (partitions=1)",
    ),
    ("CREATE_PARTITIONS", 1, {"topics": {"name": "k2", "count": 2, "assignments": None}}, "alter topic:k2 * 1 -> 2"),
    ("DELETE_TOPICS", 3, {"topic_names": ("k2",)}, "delete topic:k2 partitions: 2 -> none*"),
    (
        "INCREMENTAL_ALTER_CONFIGS",
        0,
        config(name="segment.ms", config_operation=0, value="9999999"),
        "alter-configs topic:k (*) segment.ms: none -> 9999999",
    ),
    (
        "ALTER_CONFIGS",
        1,
        config(name="retention.ms", value="-1"),
        "alter-configs topic:k (*) segment.ms: 9999999 -> none, retention.ms: none -> -1",
    ),
    ("DELETE_RECORDS", 1, {"topics": {"name": "k", "partitions": {"offset": 1}}}, "trim topic:k k-0: 0 -> 1"),
    ("DELETE_RECORDS", 1, {"topics": {"name": "k", "partitions": {"offset": 99}}}),
    ("OFFSET_COMMIT", 8, commit(5), "seek group:k k-0: 2 -> 5"),  # on the fast path
    ("OFFSET_COMMIT", 5, commit(7), "seek group:k k-0: 5 -> 7"),
    ("OFFSET_COMMIT", 8, commit(7, partition=1)),
    (
        "OFFSET_DELETE",
        0,
        {"group_id": "k", "topics": {"name": "k", "partitions": {}}},
        "delete-offsets group:k k-0: 7 -> none",
    ),
    ("OFFSET_COMMIT", 8, commit(3), "seek group:k k-0: none -> 3"),
    ("DELETE_GROUPS", 1, {"groups_names": ("k", "missing")}, "delete group:k k-0: 3 -> none"),
    (
        "ALTER_SHARE_GROUP_OFFSETS",
        0,
        {"group_id": "kq", "topics": {"topic_name": "kjobs", "partitions": {"start_offset": 1}}},
        "seek group:kq kjobs-0: 0 -> 1",
    ),
    (
        "DELETE_SHARE_GROUP_OFFSETS",
        0,
        {"group_id": "kq", "topics": {"topic_name": "kjobs"}},
        "delete-offsets group:kq kjobs-0: 1 -> none",
    ),
    ("CREATE_ACLS", 1, {"creations": ACL | READ}, "create acl (allow User:k read topic:k)"),
    (
        "DELETE_ACLS",
        1,
        {"filters": {f"{name}_filter": it for name, it in ACL.items()} | READ},
        "delete acl (allow User:k read topic:k)",
    ),
    (
        "ALTER_CLIENT_QUOTAS",
        0,
        {
            "entries": {
                "entity": {"entity_type": "user", "entity_name": "k"},
                "ops": {"key": "producer_byte_rate", "value": 5.0, "remove": False},
            }
        },
        "alter quota:user=k (*) producer_byte_rate: none -> 5.0",
    ),
]


@slow
def test_kafkas_requests(log: Log) -> None:
    log.fill("k")
    log.open_queue("kjobs", "kq")
    log.admin.set_offsets("k", {("k", 0): 2})
    for key, version, fields, *lines in KAFKA:
        with log.gets("kafka", *lines), log.teams.kafka("admin") as raw:
            raw.ask(built(request_class(ApiKey[key], version), fields))


@slow
def test_routine_commits_and_trims_do_not_flood_the_log(log: Log) -> None:
    log.fill(topic := "app-repartition")
    log.admin.alter_topic_config(topic, {"owner": "streams:app:repartition"})
    with log.gets("sdk"), log.client.consumer(topic, group="member", start="earliest") as consumer:
        for _ in zip(range(9), consumer, strict=False):
            consumer.commit()
    first = ["seek group:alone *"] * 3
    with log.gets("kafka", *first, "seek group:alone * 29 -> 0"), log.teams.kafka("admin") as raw:
        for offset in (*range(30), 29, 0):
            raw.ask(built(request_class(ApiKey.OFFSET_COMMIT, 8), commit(offset, "alone", topic)))
    with log.gets("sdk", f"trim topic:{topic} (logged once a day) {topic}-0: 0 -> 1"):
        for offset in range(1, 9):
            log.admin.delete_records(topic, {0: offset})


SOURCE = json.dumps({"connector.class": "FileStreamSource", "file": "f", "topic": "one"})
WORKER = f"""
POST /connectors {{"name": "c", "initial_state": "STOPPED", "config": {SOURCE}}}
    create @ *topic: none -> one*
    alter @ state: STARTED -> STOPPED
PATCH /connectors/c/config {{"topic": "two"}}
    alter-configs @ topic: one -> two
PATCH /connectors/c/offsets {{"offsets": [{{"partition": {{"unit": "f"}}, "offset": {{"at": 1}}}}]}}
    seek @ f: none -> {{"at":1}}
PATCH /connectors/c/offsets {{"offsets": [{{"partition": {{"unit": "f"}}, "offset": {{"password": "{PASSWORD}"}}}}]}}
    seek @ f: {{"at":1}} -> [hidden]
DELETE /connectors/c/offsets
    seek @ f: [hidden] -> none
POST /connectors/c/restart
    restart @
PUT /connectors/c/topics/reset
    alter @ used topics: *
"""


@slow
async def test_connectors(log: Log, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def story(address: str) -> None:
        log.admin.grant("b", "all", "topic:connect-configs")
        subject = "connector:c (topic=connect-* caller=b caller_host=127.0.0.1)"
        for row, *lines in steps(WORKER):
            with log.gets("sdk", *(each.replace("@", subject) for each in lines), of="connector"):
                log.http(row, address, "b")
        with log.gets("sdk", "alter connector:c (topic=connect-configs) state: STOPPED -> PAUSED", of="connector"):
            assert log.teams.command("admin", "connect pause c")[0] == 0
        with log.gets("http", "delete connector:c (topic=connect-configs) *topic: two -> none*", of="connector"):
            log.http("DELETE /v1/connectors/c")

    caplog.set_level("INFO", "ottla.connect")
    monkeypatch.setenv("OTTLA_TOKEN_FILE", str(log.teams.directory / "admin.token"))
    worker = asyncio.create_task(run_worker(log.teams.running.servers[0], group_of(), "127.0.0.1:0"))
    try:
        await until(lambda: "REST: http://" in caplog.text or worker.done())
        await asyncio.to_thread(story, caplog.text.partition("REST: http://")[2].split()[0])
    finally:
        await cancel_and_wait(worker)


@slow
def test_changes_that_need_several_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = []
    monkeypatch.setattr(
        Audit, "add", lambda _, sender, outcome, it: lines.append((sender and sender.host, *it[:2], *it[3:5]))
    )
    with cluster(nodes=3, auto_leader_rebalance_enable=False) as running, sync.connect(running) as client:
        for node in range(3):  # two of them forward the request
            ask(running, f"/subjects/s{node}/versions", "POST", {"schema": '"int"'}, node)
            assert ("127.0.0.1", "create", f"subject:s{node}", {}, {"version": 1, "id": 1}) in lines
        old = client.admin.create_topic("t", partitions=1).partitions[0]
        client.admin.move_partitions({("t", 0): (new := old.replicas[::-1])})
        assert ("127.0.0.1", "alter", "topic:t", {"replicas": old.replicas}, {"replicas": new}) in lines
        client.admin.elect_leaders([("t", 0)])
        assert ("127.0.0.1", "elect", "topic:t", {("t", 0): old.leader}, {("t", 0): new[0]}) in lines
        ask(running, "/v1/nodes/3/drain", "POST")
        assert ("127.0.0.1", "alter", "node:3", {"drained": False}, {"drained": True}) in lines
