"""The audit log: its content, and that no request waits for it."""

import asyncio
import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from ottla.broker.http import audit_writer
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security import audit as audit_module
from ottla.broker.security.audit import AGAIN_MS, Audit, acting
from ottla.broker.security.trial import MissingPermission
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, NotAuthorized, RequestFailed, sync
from ottla.client.testing import LocalCluster, cluster
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import BrokerId
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.broker.security.audit_log import lines
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

A: Any = SimpleNamespace(principal="User:a", host="h", program="p", port="sdk")
READ = MissingPermission("read", "topic", "orders")


def taken(audit: Audit) -> list[Any]:
    return asyncio.run(audit.take(100_000))


def test_the_same_refusal_is_noted_once_a_minute() -> None:
    now_ms = [0]
    audit = Audit(lambda: now_ms[0])
    for _ in range(3):
        audit.refused(A, READ, lambda: "deny")
        audit.used(A, READ)
    audit.refused(A, MissingPermission("write", "topic", "orders"), str)
    assert [(line.outcome, line.operation, line.detail) for line in taken(audit)] == [
        ("refused", "read", "deny"),
        ("allowed", "read", ""),
        ("refused", "write", ""),
    ]
    now_ms[0] = AGAIN_MS
    audit.refused(A, READ, str)
    assert len(taken(audit)) == 1


def test_lines_that_nobody_writes_are_dropped_and_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_module, "WAITING_MAX", 2)
    audit = Audit(lambda: 0)
    for number in range(5):
        audit.login_failed(A, str(number))
    assert ([line.detail for line in taken(audit)], audit.dropped) == (["0", "1"], 3)
    monkeypatch.setattr(audit_module, "KNOWN_MAX", 1)
    for name in "abc":
        audit.refused(A, MissingPermission("read", "topic", name), str)
    assert (len(taken(audit)), audit.dropped) == (1, 5)


async def test_lines_reach_the_nodes_log_while_the_topic_cannot_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_writer, "WAITING_MAX", 2)
    audit, is_writable, stored = Audit(lambda: 0), asyncio.Event(), []

    async def send(topic: str, value: bytes) -> None:
        stored.append(json.loads(value)["resource"])

    async def producer() -> Any:
        return SimpleNamespace(send=send)

    writer = audit_writer.AuditWriter(audit, BrokerId(1), lambda: True, is_writable.wait, producer)
    with capture_logs() as logs:
        writing = asyncio.create_task(writer.run())
        try:
            for name in "abcd":
                audit.changed("create", name, "")
                await until(lambda name=name: any(line.get("resource") == name for line in logs))
            is_writable.set()
            await until(lambda: len(stored) == 3)
        finally:
            await cancel_and_wait(writing)
    assert [line["resource"] for line in logs if line["event"] == "audit"] == list("abcd")
    assert (stored, audit.dropped) == (list("abc"), 1), "one was being written, and two had room to wait"


async def test_a_stop_reports_the_lines_that_the_topic_lacks() -> None:
    audit = Audit(lambda: 0)
    writer = audit_writer.AuditWriter(audit, BrokerId(1), lambda: True, asyncio.Event().wait, None)
    with capture_logs() as logs:
        writing = asyncio.create_task(writer.run())
        for name in "ab":
            audit.changed("create", name, "")
            await until(lambda name=name: any(line.get("resource") == name for line in logs))
        await cancel_and_wait(writing)
    assert [line["lines"] for line in logs if line["event"] == "audit.not_stored"] == [2]


def test_a_change_is_noted_for_the_client_that_asked_for_it() -> None:
    audit = Audit(lambda: 0)
    audit.changed("create", "topic:t", "")
    acting.set(A)
    audit.changed("delete", "topic:t", "")
    acting.set(None)
    assert [line.principal for line in taken(audit)] == ["Node", "User:a"]


# --- on nodes --------------------------------------------------------------------------------------------------------


@pytest.fixture
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file), audit_data=True) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("before", partitions=1)
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.add_user("a", "secret")
            client.admin.set_security_mode("on")
        yield running


def test_refusals_failures_changes_and_use_are_in_the_topic(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    with sync.connect(servers, user="admin", password="secret") as admin:
        admin.admin.create_topic("orders", partitions=2)
        with sync.connect(servers, user="a", password="secret") as client, client.producer() as producer:
            with pytest.raises(NotAuthorized):
                producer.send("orders", b"x")
            admin.admin.grant("a", "produce", "orders")
            producer.send("orders", b"x")
        with pytest.raises(AuthenticationFailed), sync.connect(servers, user="a", password="wrong"):
            pass
        with Raw(servers.kafka_servers[0]) as raw:
            raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
            assert raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0b\0wrong")).error_code
        admin.admin.set_quota({"produce": 1e9}, user="a")
        admin.admin.alter_topic_config("orders", {"retention.ms": 1000})
        admin.admin.delete_topic("orders")
        admin.admin.remove_user("a")
        found = lines(admin, "user:a")
        assert not {"before", "topic:before"} & {line[4] for line in found}, "in mode open only the node's log has it"
        for line in (
            ("admin", "sdk", "done", "create", "topic:orders", "partitions=2"),
            ("a", "sdk", "refused", "describe", "topic:orders", ""),
            ("admin", "sdk", "done", "create", "acl", "allow User:a write topic:orders"),
            ("a", "sdk", "allowed", "write", "topic:orders", ""),
            ("a", "http", "failed", "log-in", "cluster", "wrong user or password"),
            ("b", "kafka", "failed", "log-in", "cluster", "wrong user or password"),
            ("admin", "sdk", "done", "alter", "quota:user=a", "producer_byte_rate=1000000000.0"),
            ("admin", "sdk", "done", "alter-configs", "topic:orders", "retention.ms=1000"),
            ("admin", "sdk", "done", "delete", "topic:orders", ""),
            ("admin", "sdk", "done", "delete", "user:a", ""),
        ):
            assert line in found
        with pytest.raises(RequestFailed, match="only the cluster writes"), admin.producer() as producer:
            producer.send("__audit", b"forged")
        token = admin.admin.add_token("admin", expires_s=60)
    with sync.connect(servers, token=token) as client:
        assert client.admin.security_mode() == "on"


@pytest.mark.parametrize("names_hosts", [False, True])
def test_refusals_over_http_have_the_address_of_the_client(servers: LocalCluster, names_hosts: bool) -> None:
    """The node that refuses them sees only the node that has the client's connection."""
    user, topic = f"web-{names_hosts}", f"hidden-{names_hosts}"
    record = {"value": {"data": 1}}
    requests: list[tuple[str, Any]] = [
        (f"/v1/topics/{topic}-a/records", None),
        (f"/v3/clusters/-/topics/{topic}-b/records", record),
        (f"/v1/topics/{topic}-c/records", record),
        ("/v1/transactions", {"records": [{"topic": f"{topic}-d", **record}]}),
        (f"/v1/groups/{topic}-e", None),
        (f"/v1/queues/{topic}-f/groups/g", None),
    ]
    with sync.connect(servers, user="admin", password="secret") as admin:
        admin.admin.add_user(user, "secret")
        for letter in "abcdf":
            admin.admin.create_topic(f"{topic}-{letter}", partitions=1)
        if names_hosts:
            admin.admin.grant("somebody", "read", "topic:x", host="10.0.0.1")
        token = admin.admin.add_token(user, expires_s=600)
        for path, body in requests:
            headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
            data = None if body is None else json.dumps(body).encode()
            with pytest.raises(urllib.error.HTTPError) as refused:
                urllib.request.urlopen(urllib.request.Request(f"http://{servers.servers[0]}{path}", data, headers))
            with refused.value as response:
                assert response.code == 403, response.read()
        admin.admin.revoke("somebody")
        admin.admin.create_topic(f"{topic}-last", partitions=1)
        found = []
        with admin.consumer("__audit") as consumer:
            for record_ in consumer:
                line = json.loads(record_.value)
                if line["user"] == f"User:{user}" and line["outcome"] == "refused":
                    found.append((line["resource"].partition(":")[2], line.get("host")))
                if line["resource"] == f"topic:{topic}-last":
                    break
    assert sorted(found) == [(f"{topic}-{letter}", "127.0.0.1") for letter in "abcdef"]


def test_the_command_prints_the_log(servers: LocalCluster, capsys: pytest.CaptureFixture[str], tmp_path: Any) -> None:
    password = tmp_path / "password"
    password.write_text("secret\n")
    login = ["--user", "admin", "--password-file", str(password), "--servers", *servers]
    with sync.connect(servers, user="admin", password="secret") as admin:
        admin.admin.create_topic("orders", partitions=2)
        lines(admin, "topic:orders")
    with pytest.raises(AuthenticationFailed), sync.connect(servers, token="wrong"):
        pass
    assert run(["audit", *login]) == 0
    printed = capsys.readouterr().out
    assert "  admin  127.0.0.1  done  create  topic:orders  (partitions=2)\n" in printed
    while "  -  127.0.0.1  failed  log-in  cluster  (the token is unknown or has expired)\n" not in printed:
        assert run(["audit", *login]) == 0  # the line is written soon
        printed = capsys.readouterr().out
    assert run(["audit", "-n", "1", "-o", "json", *login]) == 0
    assert json.loads(capsys.readouterr().out)["time"]
    with cluster() as other:
        assert run(["audit", "--servers", *other]) == 3
        assert "ottla secure" in capsys.readouterr().err
