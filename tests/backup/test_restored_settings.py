"""`ottla backup restore`: the settings of restored topics and groups, and backups without records."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ottla.backup import restored_settings
from ottla.backup.contents import image_in
from ottla.backup.restored_security import restore_security
from ottla.backup.restored_settings import _inherited_values, _keeping_most, inherited
from ottla.cli.main import run
from ottla.client import NotAuthorized, OttlaError, sync
from ottla.client.testing import cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import AlterConfigs, CreateTopic, LongConfigChange
from ottla.raft.metadata.feature_levels import NEWEST
from tests.broker.small_quorum import TOPIC, A, SmallQuorum

from .backed_up import newest

pytestmark = pytest.mark.slow

LONG_AGO_MS = 1_704_067_200_000


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("backup")


@pytest.fixture(scope="module")
def client(directory: Path) -> Iterator[sync.Client]:
    """Yield a client of a cluster whose defaults were removed after its backup."""
    with cluster(1) as servers, sync.connect(servers) as client, pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTTLA_SERVERS", ",".join(servers))
        admin = client.admin
        admin.alter_broker_config(None, {"log.retention.bytes": 1 << 40})
        admin.alter_broker_config(1, {"log.retention.ms": 1 << 40})
        admin.create_topic("old", partitions=1)
        admin.create_topic("jobs", partitions=1, config={"retention.groups": "workers"})
        with client.producer() as producer:
            producer.send("old", b"tea", timestamp_ms=LONG_AGO_MS)
            producer.send("jobs", b"job")
        admin.set_offsets("workers", {("jobs", 0): 0})
        admin.set_queue("workers", dead_letters="dlq.jobs")
        admin.set_queue("later", attempts=9)
        admin.pause_queue("jobs", "workers")
        assert run(["backup", "create", str(directory)]) == 0
        admin.alter_broker_config(None, {"log.retention.bytes": None})
        admin.alter_broker_config(1, {"log.retention.ms": None})
        yield client


@pytest.fixture
def backup(client, directory, capsys):
    """Return a function that runs `ottla backup VERB DIR ...`, and returns its messages."""

    def type_(verb: str, words: str, where: Path = directory) -> str:
        capsys.readouterr()
        code = run(["backup", verb, str(where), *words.split()])
        messages = capsys.readouterr().err
        assert code == 0, messages
        return messages

    return type_


def configs(client, topic: str) -> dict[str, str]:
    return dict(client.admin.describe_topic(topic, current=True).configs)


def test_a_topic_keeps_what_it_inherited(client, backup) -> None:
    messages = backup("restore", "--topic old --as a.")
    assert configs(client, "a.old") == {"retention.ms": str(1 << 40), "retention.bytes": str(1 << 40)}
    assert f"Set retention.bytes={1 << 40}, retention.ms={1 << 40} for a.old" in messages
    assert "Warning" not in messages


def test_a_user_who_may_not_read_the_defaults_gets_the_retention_of_the_backup(client, backup, monkeypatch) -> None:
    refusal = NotAuthorized(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "this user may not read the settings")
    monkeypatch.setattr(restored_settings, "_defaults", Mock(side_effect=refusal))
    assert "Warning" not in backup("restore", "--topic old --as blind.")
    assert configs(client, "blind.old").keys() == {"cleanup.policy", "retention.ms", "retention.bytes"}


def test_the_registry_inherits_no_flush_that_it_would_refuse() -> None:
    quorum = SmallQuorum(A)
    quorum.decide(CreateTopic("t", TOPIC, assignments=((A,),), level=NEWEST))
    quorum.decide(AlterConfigs(None, "", (LongConfigChange("log.flush", "set", "os"),), level=NEWEST))
    topic = quorum.image.topics["t"]
    assert inherited(quorum.image, topic, {})["flush"] == "os"
    assert "flush" not in inherited(quorum.image, replace(topic, name="__schemas"), {})


def test_an_inherited_value_that_the_level_lacks_is_named(client, backup, monkeypatch) -> None:
    of_this_level = restored_settings._defaults

    async def of_a_lower_level(*arguments):
        return {name: values for name, values in (await of_this_level(*arguments)).items() if name != "retention.ms"}

    assert "too low" not in backup("restore", "--topic old --as same.")
    monkeypatch.setattr(restored_settings, "_defaults", of_a_lower_level)
    messages = backup("restore", "--topic old --as lower.")
    assert f"topics inherited retention.ms={1 << 40} in the backup. This is not restored" in " ".join(messages.split())
    assert "retention.ms" not in configs(client, "lower.old")


@pytest.mark.parametrize(
    ("name", "values", "chosen"),
    [
        ("retention.ms", ["5", "-1", "70"], "-1"),
        ("retention.bytes", ["9", "10"], "10"),
        ("cleanup.policy", ["compact,delete", "compact"], "compact"),
    ],
)
def test_of_several_nodes_the_value_that_deletes_least_counts(name: str, values: list[str], chosen: str) -> None:
    assert _keeping_most(name, values) == chosen


def test_names_in_settings_get_the_prefix(client, backup) -> None:
    messages = backup("restore", "--topic jobs --as b.")
    assert "The old ones were in dlq.jobs, which was not restored" in messages
    assert "groups without progress are not restored: later" in messages
    assert configs(client, "b.jobs") == {"retention.groups": "b.workers"}, "inherited limits did not apply to it"
    group = {entry.name: entry.value for entry in client.admin.group_config("b.workers")}
    assert (group["errors.deadletterqueue.topic.name"], group["share.paused.topics"]) == ("dlq.b.jobs", "b.jobs")


def test_changed_group_settings_are_named_and_other_topics_stay_paused(client, backup) -> None:
    client.admin.set_queue("f.workers", attempts=7)
    client.admin.pause_queue("old", "f.workers")
    messages = backup("restore", "--topic jobs --as f.")
    assert "share.delivery.count.limit from 7 to the default" in messages
    group = {entry.name: entry.value for entry in client.admin.group_config("f.workers")}
    assert group["share.paused.topics"] == "f.jobs,old"


def test_a_second_attempt_applies_its_settings_and_warns_of_retention(client, backup, monkeypatch) -> None:
    async def interrupt(*_: object) -> None:
        raise InterruptedError

    with monkeypatch.context() as patch:
        patch.setattr("ottla.backup.restore.finish_topics", interrupt)
        with pytest.raises(InterruptedError):
            backup("restore", "--topic old --as c.")
    messages = backup("restore", "--topic old --as c. -c retention.ms=1d -c retention.bytes=1")
    assert configs(client, "c.old")["retention.ms"] == "86400000"
    assert "records of c.old exceed retention.bytes" in messages
    assert "exceed retention.ms" not in messages


def test_a_backup_without_records_does_not_displace_one_with_them(backup, tmp_path: Path) -> None:
    for words in ("--topic old", "--topic old", "--metadata"):
        backup("create", words, tmp_path)
    _, full, metadata = sorted(path.stem for path in tmp_path.glob("backups/*"))
    messages = backup("restore", "--topic old --as d.", tmp_path)
    assert "restored without records" in messages
    assert f"--backup {full}" in messages
    backup("rm", "--keep 1 -y", tmp_path)
    assert sorted(path.stem for path in tmp_path.glob("backups/*")) == [full, metadata]


def test_a_backup_of_some_topics_does_not_displace_a_full_one(client, backup, tmp_path: Path) -> None:
    for words in ("", "--topic jobs", "--topic old"):
        backup("create", words, tmp_path)
    full, _, last = sorted(path.stem for path in tmp_path.glob("backups/*"))
    messages = backup("restore", "--as e.", tmp_path)
    assert "has only the topics that match old, not " in messages
    assert f"--backup {full}" in messages
    assert attempts(client, "e.later") == "9"
    backup("rm", "--keep 1 -y", tmp_path)
    assert sorted(path.stem for path in tmp_path.glob("backups/*")) == [full, last]


def attempts(client, group: str) -> str:
    return next(entry.value for entry in client.admin.group_config(group) if entry.name == "share.delivery.count.limit")


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    file = tmp_path / "cluster.key"
    file.write_text("0123456789abcdef" * 2)
    file.chmod(0o600)
    return file


def test_a_restore_into_the_original_cluster_lets_nobody_in_again(backup, tmp_path, secret) -> None:
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as old:
        old.admin.create_topic("pay", partitions=1)
        old.admin.add_user("ann", "a-long-password")
        old.admin.add_token("ann", expires_s=3600)
        for user in ("ann", "*"):
            old.admin.grant(user, "produce", "pay")
        backup("create", f"--servers {servers.servers[0]}", tmp_path / "b")
        for user in ("ann", "*"):
            old.admin.revoke(user)
        old.admin.remove_user("ann")
        old.admin.delete_topic("pay")
        messages = backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        assert not [*old.admin.list_users(), *old.admin.list_tokens(), *old.admin.list_acls()]
        assert "Users that were removed since: ann." in messages
        assert "allow User:* write topic:pay" in messages


@pytest.mark.parametrize("is_old", [False, True])
def test_a_later_user_does_not_get_restored_permissions_from_before_an_upgrade(
    backup, tmp_path, monkeypatch, secret, is_old
) -> None:
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as old:
        old.admin.grant("gone", "produce", "pay")
        if not is_old:
            old.admin.alter_broker_config(None, {"users.reserved.names": "gone"})
        backup("create", f"--servers {servers.servers[0]}", tmp_path / "b")
    if is_old:

        async def restore_old(client, nodes, image, restored):
            await restore_security(client, nodes, replace(image, open_level=6), restored)

        monkeypatch.setattr("ottla.backup.restore.restore_security", restore_old)
        monkeypatch.setattr("ottla.backup.restored_security.has_other_logins", lambda _: True)
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as new:
        new.admin.grant("mine", "produce", "pay")
        new.admin.alter_broker_config(None, {"users.reserved.names": "mine"})
        backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        for name in ("gone", "mine"):
            with pytest.raises(OttlaError, match="from before an upgrade"):
                new.admin.add_user(name, "a-long-password")


def test_a_resumed_restore_adds_the_tokens_of_the_users_that_it_has_created(
    backup, tmp_path, monkeypatch, secret
) -> None:
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as old:
        old.admin.add_user("ann", "a-long-password", is_super=True)
        old.admin.add_token("ann", expires_s=3600)
        tokens = [token.token_id for token in old.admin.list_tokens()]
        backup("create", f"--servers {servers.servers[0]}", tmp_path / "b")
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as new:
        with monkeypatch.context() as patch:
            patch.setattr("ottla.backup.restored_security.AddTokenRequest", Mock(side_effect=InterruptedError))
            with pytest.raises(InterruptedError):
                backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        assert "already" not in backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        assert [token.token_id for token in new.admin.list_tokens()] == tokens
        new.admin.set_security_mode("on")
        with sync.connect(servers, user="ann", password="a-long-password") as ann:
            ann.admin.remove_token(tokens[0])
            backup("restore", f"--servers {servers.servers[0]} --secret-file {secret}", tmp_path / "b")
            assert not ann.admin.list_tokens(), "a finished user gets no revoked token again"


def test_a_whole_restore_leaves_the_topics_users_and_groups_of_the_cluster(
    backup, tmp_path, monkeypatch, secret
) -> None:
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as old:
        old.admin.alter_broker_config(None, {"log.retention.ms": 3_600_000, "log.segment.bytes": 1 << 24})
        old.admin.create_topic("theirs", partitions=1)
        for name in ("ann", "ci"):
            old.admin.add_user(name, "a-long-password")
            old.admin.add_token(name, expires_s=3600)
            old.admin.grant(name, "produce", "theirs")
            old.admin.set_quota({"produce": 1e6}, user=name)
        for group in ("later", "shared"):
            old.admin.set_queue(group, attempts=9)
        old.admin.set_quota({"produce": 1e6}, client="app")
        backup("create", f"--servers {servers.servers[0]}", tmp_path / "b")

        old.admin.remove_token(next(token.token_id for token in old.admin.list_tokens() if token.user == "ann"))
        old.admin.revoke("ann")
        old.admin.set_quota({"produce": None}, user="ann")
        old.admin.set_quota({"produce": 5e6}, client="app")
        old.admin.delete_topic("theirs")
        before = old.admin.list_tokens(), old.admin.list_acls(), old.admin.list_quotas()
        messages = backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        assert (old.admin.list_tokens(), old.admin.list_acls(), old.admin.list_quotas()) == before
        assert "users, tokens, ACLs and quotas stay as they are" in messages
    with cluster(1, secret_file=str(secret)) as servers, sync.connect(servers) as new:
        new.admin.create_topic("mine", partitions=1, config={"segment.bytes": 1 << 20})
        new.admin.add_user("ci", "a-long-password", is_super=True)
        new.admin.set_queue("shared", attempts=4)
        new.admin.set_quota({"produce": 5e6}, client="app")
        with monkeypatch.context() as patch:  # the last attempt finds the ACLs of ann, but not the user
            patch.setattr("ottla.backup.restored_security.AlterUsersRequest", Mock(side_effect=InterruptedError))
            with pytest.raises(InterruptedError):
                backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")
        new.admin.alter_broker_config(None, {"log.segment.bytes": None})
        messages = backup("restore", f"--servers {servers.servers[0]}", tmp_path / "b")

        settings = {entry.name: entry.value for entry in new.admin.broker_config(None)}
        assert (settings["log.retention.ms"], settings["log.segment.bytes"]) == ("-1", str(1 << 24))
        assert configs(new, "theirs") == {"retention.ms": "3600000"}
        assert "log.retention.ms=3600000 is not restored, because it would change mine" in messages
        assert f"Changed cluster settings: log.segment.bytes={1 << 24}." in messages
        assert [token.user for token in new.admin.list_tokens()] == ["ann"]
        assert {entry.principal for entry in new.admin.list_acls()} == {"User:ann"}
        assert [quota.user for quota in new.admin.list_quotas() if quota.user] == ["ann"]
        assert "there already is a user ci. Skipped for this name: 1 token, " in messages
        assert "user ann" not in messages
        assert "Restored these users, with the passwords and tokens of the backup: ann." in messages
        assert "existing users: client-id app." in messages
        assert (attempts(new, "later"), attempts(new, "shared")) == ("9", "4")
        assert "keep their settings: shared." in messages


@pytest.mark.parametrize(
    ("name", "own", "protected"),
    [
        ("__audit", {"retention.ms": "5"}, {"cleanup.policy", "retention.bytes"}),
        ("__consumer_offsets", {"cleanup.policy": "compact"}, set()),
    ],
)
def test_internal_topics_are_protected_from_deletion(directory, client, name, own, protected) -> None:
    made = newest(directory)
    image = image_in((directory / made.metadata.name).read_bytes(), made.cluster_id)
    assert _inherited_values(image, replace(image.topics["old"], name=name, configs=own)).keys() == protected
