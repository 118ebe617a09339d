"""A cluster that is founded with ``admin.password.file`` is never open. An open one on a network warns."""

import asyncio
import json
import subprocess
import sys
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from structlog.testing import capture_logs

from ottla.broker.config import load_settings
from ottla.broker.node import Node
from ottla.broker.server.second_cluster import has_data
from ottla.broker.server.secured_start import SecuredStart
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, ConfigError, OttlaError, connect, sync
from ottla.client.testing import QUICK, cluster
from tests.broker.kafka.node import Raw
from tests.helpers.polling import until, wait_until, while_running
from tests.helpers.ports import free_ports

PASSWORD = "first-password-of-admin"


@pytest.fixture
def secret(tmp_path: Path) -> dict[str, Any]:
    (tmp_path / "cluster.key").write_text("0123456789abcdef" * 2)
    (tmp_path / "cluster.key").chmod(0o600)
    return {"secret_file": str(tmp_path / "cluster.key")}


@pytest.fixture
def secured(tmp_path: Path, secret: dict[str, Any]) -> dict[str, Any]:
    (tmp_path / "admin.password").write_text(f"{PASSWORD}\n")
    return {**secret, "admin_password_file": str(tmp_path / "admin.password")}


@asynccontextmanager
async def starting(directory: Path, port: int, **settings: Any) -> AsyncIterator[tuple[Node, "asyncio.Task[None]"]]:
    own = {"data": str(directory / str(port)), "http": f"127.0.0.1:{port}", "kafka": "127.0.0.1:0"}
    node = Node(load_settings({**QUICK, **own, **settings}), version="0")
    task = asyncio.create_task(node.start())
    try:
        yield node, task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await node.stop(drain=False)


async def assert_refuses_anonymous(node: Node) -> None:
    async with aiohttp.ClientSession() as session:
        for path in ("/metrics", "/v1/topics", "/v1/cluster"):
            async with session.get(f"http://127.0.0.1:{node.port}{path}") as response:
                assert response.status == 401, path

    def is_served() -> bool:
        with Raw(f"127.0.0.1:{node.kafka_port}") as raw:
            return bool(raw.is_served())

    if node.ready:
        assert not await asyncio.to_thread(is_served)


async def mode_of(node: Node, **login: Any) -> str:
    async with connect(f"127.0.0.1:{node.port}", **login) as client:
        return await client.admin.security_mode()


@pytest.mark.slow
async def test_one_founder_secures_all_nodes_from_their_first_moment(
    tmp_path: Path, secret: dict[str, Any], secured: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    ports = sorted(free_ports(3))
    join = ",".join(f"127.0.0.1:{port}" for port in ports[:2])
    add_admin, held, may_go_on = SecuredStart.add_admin, [], asyncio.Event()

    async def held_back(self: SecuredStart, *arguments: Any) -> None:
        held.append(self)
        await may_go_on.wait()
        await add_admin(self, *arguments)

    monkeypatch.setattr(SecuredStart, "add_admin", held_back)
    async with starting(tmp_path, ports[1], join=join, **secured) as (second, task):
        await until(while_running(task, lambda: second.state == "forming"))
        await assert_refuses_anonymous(second)
        async with starting(tmp_path, ports[0], join=join, **secret) as (first, _):
            await until(lambda: len(held) == 2)
            for node in (first, second):
                await assert_refuses_anonymous(node)
    # Both have stopped before there was a user.
    may_go_on.set()
    async with (
        starting(tmp_path, ports[0], join=join, **secret) as (first, one),
        starting(tmp_path, ports[1], join=join, **secured) as (second, other),
    ):
        await asyncio.gather(one, other)
        assert not has_data(second.components.machine.image), "or a second cluster could not join the original one"
        may_go_on.clear()
        async with starting(tmp_path, ports[2], join=join, **secret) as (third, joining):
            await until(while_running(joining, lambda: len(held) == 5))
            await assert_refuses_anonymous(third)
            may_go_on.set()
            await joining
            ca = tmp_path / str(ports[0]) / "tls/ca.pem"
            for node in (first, second, third):
                await until(lambda node=node: "admin" in node.components.manager.image.security.users)
                await assert_refuses_anonymous(node)
                assert node.components.manager.image.security.needs_tls
                assert await mode_of(node, user="admin", password=PASSWORD, ca=ca) == "on"
    stored = [path for port in ports for path in (tmp_path / str(port)).rglob("*") if path.is_file()]
    assert not [path for path in stored if PASSWORD.encode() in path.read_bytes()]


@pytest.mark.slow
async def test_the_setting_changes_no_existing_cluster(
    tmp_path: Path, secret: dict[str, Any], secured: dict[str, Any]
) -> None:
    was_open, was_on, joiner = free_ports(3)
    for port, settings in ((was_open, secret), (was_on, secured)):
        async with starting(tmp_path, port, **settings) as (_, task):
            await task
    Path(secured["admin_password_file"]).write_text("another-password")
    async with starting(tmp_path, was_on, **secured) as (node, task):
        await task
        assert await mode_of(node, user="admin", password=PASSWORD) == "on"
    Path(secured["admin_password_file"]).unlink()
    with capture_logs() as lines:
        async with starting(tmp_path, was_open, **secured) as (node, task):
            await task
            async with starting(tmp_path, joiner, join=f"127.0.0.1:{was_open}", **secured) as (new, joining):
                await joining
                assert await mode_of(node) == await mode_of(new) == "open"
    assert [line["log_level"] for line in lines if line["event"] == "security.admin_password_unused"] == ["warning"] * 2


@pytest.mark.parametrize(
    ("file", "text", "problem"),
    [
        ("admin.password", "\n", "missing or empty"),
        ("admin.password", "short", "at least 8 characters"),
        ("admin.password", "two long\nlines of text\n", "one line"),
        ("cluster.key", "0123456789abcdef", "TLS needs 32"),
    ],
)
async def test_a_bad_file_founds_nothing(
    tmp_path: Path, secured: dict[str, Any], file: str, text: str, problem: str
) -> None:
    (tmp_path / file).write_text(text)
    async with starting(tmp_path, 0, **secured) as (_, task):
        with pytest.raises(OttlaError, match=problem):
            await task
    assert json.loads((tmp_path / "0/identity.json").read_text())["state"] == "forming"


def test_the_setting_needs_a_secret() -> None:
    with pytest.raises(ConfigError, match=r"secret\.file is not"):
        load_settings({"admin_password_file": "admin.password"})


@pytest.mark.slow
def test_a_restore_brings_all_but_the_password_of_admin(tmp_path: Path, secured: dict[str, Any]) -> None:
    login = ["--user", "admin", "--password-file", secured["admin_password_file"]]
    with cluster(**secured) as servers, sync.connect(servers, user="admin", password=PASSWORD) as client:
        client.admin.create_topic("orders", partitions=1)
        client.admin.add_user("billing", "password")
        client.admin.grant("User:*", "consume", "orders")
        client.admin.set_quota({"produce": 1e6}, user="*")
        before = client.admin.list_acls(), client.admin.list_quotas()
        assert run(["backup", "create", str(tmp_path / "backup"), "--servers", servers.servers[0], *login]) == 0
    Path(secured["admin_password_file"]).write_text("second-password")
    with cluster(**secured) as servers, sync.connect(servers, user="admin", password="second-password") as client:
        assert run(["backup", "restore", str(tmp_path / "backup"), "--servers", servers.servers[0], *login]) == 0
        assert (client.admin.list_acls(), client.admin.list_quotas()) == before
        with sync.connect(servers, user="billing", password="password") as billing:
            assert [topic.name for topic in billing.admin.list_topics()] == ["orders"]
        with pytest.raises(AuthenticationFailed), sync.connect(servers):
            pass


@pytest.mark.nightly
def test_a_secured_standby_follows_its_primary(tmp_path: Path, secured: dict[str, Any]) -> None:
    own, theirs = secured["admin_password_file"], tmp_path / "mirror.password"
    theirs.write_text("mirror-password")
    with (
        cluster(kafka=True, **secured) as primary,
        cluster(**secured) as standby,
        sync.connect(primary, user="admin", password=PASSWORD) as there,
        sync.connect(standby, user="admin", password=PASSWORD) as here,
    ):
        there.admin.add_user("mirror", "mirror-password", is_super=True)
        there.admin.create_topic("orders", partitions=1)
        there.admin.grant("User:*", "consume", "orders")
        file = tmp_path / "mirror.toml"
        file.write_text(f'from = "{primary.kafka_servers[0]}"\n[login]\nuser = "mirror"\npassword_file = "{theirs}"\n')
        command = [sys.executable, "-m", "ottla.cli.main", "mirror", "run", file, "--servers", standby.servers[0]]
        with subprocess.Popen([*command, "--user", "admin", "--password-file", own]) as mirror:
            try:
                wait_until(lambda: [user.name for user in here.admin.list_users()] == ["admin", "mirror"])
                assert here.admin.list_acls() == there.admin.list_acls()
                for client, name, path in ((there, "mirror", theirs), (here, "admin", Path(own))):
                    client.admin.add_password(name, "the-next-password")
                    path.write_text("the-next-password")
                there.admin.drop_old_password("mirror")
                with sync.connect(standby, user="admin", password="the-next-password") as again:
                    again.admin.drop_old_password("admin")
                    there.admin.create_topic("bills", partitions=1)
                    wait_until(lambda: "bills" in [topic.name for topic in again.admin.list_topics()])
                assert mirror.poll() is None
            finally:
                mirror.kill()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["open", "insecure", "secured"])
def test_an_open_cluster_on_a_network_is_an_error_unless_it_is_meant(
    kind: str,
    secret: dict[str, Any],
    secured: dict[str, Any],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def move_to_a_network() -> None:
        monkeypatch.setattr("ottla.broker.server.secured_start.is_loopback", lambda host: False)

    if kind != "open":
        move_to_a_network()
    monkeypatch.setenv("OTTLA_USER", "admin" if kind == "secured" else "")
    monkeypatch.setenv("OTTLA_PASSWORD_FILE", secured["admin_password_file"])
    settings = {"open": secret, "insecure": {**secret, "insecure": True}, "secured": secured}[kind]
    with capture_logs() as lines, cluster(**settings) as servers:
        if kind == "open":  # it still restarts there, but could not be founded there
            move_to_a_network()
            servers.kill(1)
            servers.start(1)
            with pytest.raises(OttlaError, match="would found an open cluster"), cluster(**secret):
                pass
        for command in ("status", "doctor"):
            status = run([command, "--servers", servers.servers[0]])
            assert ("The cluster is open" in capsys.readouterr().out) == (kind == "open")
        assert bool(status) == (kind == "open")
        if kind != "secured":
            with urllib.request.urlopen(f"http://{servers.servers[0]}/v1/cluster") as response:
                assert ("OTTLA-INSECURE" in str(json.load(response)["problems"])) == (kind == "open")
    assert any(line["event"] == "security.open" for line in lines) == (kind == "open")
