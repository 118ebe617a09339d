"""Users and permissions through the SDK, on three real nodes."""

import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.client import RequestFailed, connect, sync
from ottla.client.errors import ConfigError
from ottla.client.testing import LocalCluster, cluster
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import UserChange
from ottla.protocol.security.scram import credential_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        yield running


def test_users_are_added_changed_and_removed() -> None:
    with cluster(nodes=3) as own, sync.connect(own.servers[0]) as one, sync.connect(own.servers[2]) as other:
        assert one.admin.security_mode() == "open"
        one.admin.add_user("alice", "secret", is_super=True)
        [alice] = other.admin.list_users()
        assert (alice.name, alice.is_super) == ("alice", True)
        assert alice.mechanisms == (("SCRAM-SHA-256", 8192), ("SCRAM-SHA-512", 8192))
        for call in (lambda: one.admin.remove_user("alice"), lambda: one.admin.change_user("alice", is_super=False)):
            with pytest.raises(RequestFailed, match="alice is the only super user"):
                call()
        one.admin.add_user("root", "secret", is_super=True)
        other.admin.change_user("alice", password="new", is_super=False)
        assert not one.admin.list_users()[0].is_super
        for call, error in (
            (lambda: one.admin.add_user("alice", "x"), ErrorCode.DUPLICATE_RESOURCE),
            (lambda: one.admin.change_user("bob", password="x"), ErrorCode.RESOURCE_NOT_FOUND),
            (lambda: one.admin.remove_user("bob"), ErrorCode.RESOURCE_NOT_FOUND),
            (lambda: one.admin.add_user("*", "x"), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ):
            with pytest.raises(RequestFailed) as refused:
                call()
            assert refused.value.error is error
        for name, problem in (("", "the name of the user is empty"), ("a" * 256, "has 256 characters")):
            with pytest.raises(ConfigError, match=problem):
                one.admin.add_user(name, "x")
        with pytest.raises(ConfigError, match="empty"):
            one.admin.add_user("bob", "")
        one.admin.remove_user("alice")
        assert [user.name for user in other.admin.list_users()] == ["root"]


def test_permissions_are_granted_tested_and_revoked(servers: LocalCluster) -> None:
    _, second, third = servers
    with sync.connect(second) as one, sync.connect(third) as other:
        one.admin.add_user("root", "x", is_super=True)
        entries = one.admin.grant("bob", "consume", ["orders", "logs-*"], groups="bob")
        [denial] = one.admin.grant("bob", "read", "topic:logs-secret", deny=True, host="10.0.0.1")
        assert set(other.admin.list_acls("bob")) == {*entries, denial}
        assert other.admin.list_acls("carol") == ()
        assert other.admin.test_acl("bob", "read", "topic:logs-secret") == (True, entries[1])
        assert other.admin.test_acl("bob", "read", "topic:logs-secret", host="10.0.0.1") == (False, denial)
        assert other.admin.test_acl("bob", "write", "topic:orders") == (False, None)
        assert other.admin.test_acl("root", "write", "topic:orders") == (True, None)
        assert other.admin.revoke("bob", "consume", "orders") == entries[:1]
        assert one.admin.test_acl("bob", "read", "topic:orders") == (False, None)
        assert set(one.admin.revoke("bob")) == {*entries[1:], denial}
        assert other.admin.list_acls() == ()
        with pytest.raises(RequestFailed, match="not an IP address"):
            one.admin.grant("bob", "consume", "orders", host="")


def test_many_entries_need_several_commands(servers: LocalCluster) -> None:
    topics = [f"t{number}" for number in range(300)]
    with sync.connect(servers) as client:
        assert len(client.admin.grant("many", "consume", topics)) == 300
        assert len(client.admin.revoke("many")) == 300


def test_other_users_of_the_machine_cannot_read_the_keys(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        configs = {config.name: config.value for config in client.admin.broker_config(BrokerId(1))}
    directory = Path(configs["data"]) / "raft"
    assert (directory / "wal").is_dir()
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700


async def test_a_new_password_for_one_of_two_mechanisms_is_refused(ottla_cluster: LocalCluster) -> None:
    async with connect(ottla_cluster) as client:
        await client.admin.add_user("ann", "old")
        half = UserChange(
            "ann", credentials=(credential_for("SCRAM-SHA-256", "new", bytes(16)),)
        )  # as Kafka's tools do
        with pytest.raises(RequestFailed, match="would stay valid for SCRAM-SHA-512"):
            await client.admin._alter_user(half)
        await client.admin._alter_user(UserChange("ann", without=("SCRAM-SHA-512",)))
        await client.admin._alter_user(half)
