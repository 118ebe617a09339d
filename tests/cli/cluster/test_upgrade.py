"""The findings of `ottla upgrade` in the descriptions that nodes send."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.broker.diagnosis.findings import WARNING
from ottla.cli.cluster import upgrade_check
from ottla.cli.cluster.upgrade import describe_upgrade
from ottla.cli.cluster.upgrade_check import check
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.administration.security_admin import has_other_logins
from ottla.client.errors import OttlaError
from ottla.client.testing import LocalCluster, cluster as running_cluster
from ottla.protocol.admin import ConfigEntry
from ottla.raft.peers.feature_levels import FULL_STOP, KNOWN
from tests.helpers.diagnosis import examine

from .mixed_releases import DAY_S, NEW, OLD, cluster

pytestmark = pytest.mark.slow


def test_it_names_each_node_that_is_old_or_silent() -> None:
    found = describe_upgrade(cluster(NEW, OLD, None))
    assert (found["level"], found["next_level"], found["mixed_for_s"]) == (*KNOWN, DAY_S)
    old, silent = found["missing"]
    assert old.startswith(f"n2 runs a release that does not know level {KNOWN.newest}.")
    assert silent.startswith("n3 does not answer.")


def test_an_upgrade_is_complete_or_has_not_begun() -> None:
    assert describe_upgrade(cluster(NEW, NEW, NEW))["missing"] == []
    before = describe_upgrade(cluster(OLD, OLD, OLD))
    assert (before["next_level"], before["mixed_for_s"], before["missing"]) == (None, None, [])
    after = cluster(NEW, NEW, NEW, cluster_level=KNOWN.newest)
    assert (describe_upgrade(after)["next_level"], describe_upgrade(after)["sealing"]) == (None, True)
    assert not describe_upgrade(cluster(NEW, NEW, NEW, cluster_level=KNOWN.newest, open_level=KNOWN.newest))["sealing"]


def test_the_doctor_warns_of_a_mixed_cluster() -> None:
    [finding] = [found for found in examine(cluster(NEW, NEW, OLD), ()) if found.severity == WARNING]
    assert finding.text == "n3 runs an older release than the other nodes."
    assert not examine(cluster(OLD, OLD, OLD), ())


@pytest.mark.parametrize(
    ("levels", "without", "says"),
    [
        ((NEW, NEW, NEW), (), None),
        ((NEW, NEW, None), (), "n3 does not answer."),
        ((NEW, NEW, None), (3,), None),
        ((NEW, OLD, None), (3,), f"n2 runs a release that does not know level {KNOWN.newest}"),
        ((NEW, NEW, NEW), (3,), "n3 still runs"),
        ((NEW, NEW, NEW), (4,), "there is no node 4"),
    ],
)
def test_an_upgrade_ends_only_with_all_nodes_that_remain(
    levels: tuple[tuple[int, int] | None, ...], without: tuple[int, ...], says: str | None
) -> None:
    if says is None:
        return check(cluster(*levels), KNOWN.newest, without)
    with pytest.raises(OttlaError, match=says):
        check(cluster(*levels), KNOWN.newest, without)


def failed(*levels: tuple[int, int] | None, **details: Any) -> dict[str, str]:
    return {name: detail for name, ok, detail in upgrade_check.examine(cluster(*levels, **details), ()) if not ok}


def test_the_check_finds_what_would_stop_clients() -> None:
    assert failed(OLD, OLD, OLD) == {}
    assert failed(OLD, OLD, None).keys() == {"nodes", "quorum"}
    assert failed(OLD, OLD, OLD, room_bytes=5).keys() == {"backup"}
    assert "but the cluster is at level 9." in failed((2, 9), (2, 9), (2, 9), cluster_level=9)["levels"]
    assert FULL_STOP in failed((1, 5), (1, 5), (1, 5), cluster_level=5)["levels"]


def test_replaced_files_fail_the_check_and_the_doctor() -> None:
    assert failed(OLD, OLD, OLD, installation_replaced=True).keys() == {"files"}
    [finding] = examine(cluster(OLD, OLD, OLD, installation_replaced=True), ())
    assert finding.severity == "error"


def test_the_quorums_leader_is_the_last_to_change() -> None:
    assert upgrade_check.order_of(cluster(OLD, OLD, OLD, OLD, leader=2)) == [4, 1, 3, 2]


def test_settings_that_one_release_does_not_know_are_named() -> None:
    def entries(*names: str, source: str = "node") -> list[ConfigEntry]:
        return [ConfigEntry(name, "1", source, "long") for name in names]

    assert upgrade_check._settings({1: entries("rack")}, {"rack"}).ok
    assert "does not know old.one. Remove" in upgrade_check._settings({1: entries("old.one")}, ()).detail
    assert "old release does not know rack. Add" in upgrade_check._settings({1: entries("data")}, {"rack"}).detail


@pytest.mark.processes
def test_an_upgrade_is_finished(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.raft.membership.bootstrap.KNOWN", KNOWN._replace(newest=KNOWN.oldest))
    with running_cluster(nodes=3) as nodes:
        servers = ("--servers", ",".join(nodes))
        assert run(["upgrade", "status", *servers]) == 0
        assert f"All nodes know level {KNOWN.newest}." in capfd.readouterr().out
        assert run(["acl", "grant", "gone", "consume", "orders", *servers]) == 0
        assert run(["upgrade", "finalize", "--yes", *servers]) != 0
        assert "would inherit the permissions of gone" in " ".join(capfd.readouterr().err.split())
        assert run(["acl", "revoke", "gone", "-y", *servers]) == 0
        assert run(["upgrade", "finalize", "--yes", *servers]) == 0
        messages = " ".join(capfd.readouterr().err.split())
        assert f"The cluster is at level {KNOWN.newest}." in messages
        assert messages.index("ottla config set log.retention.ms=7d") < messages.index("The cluster is at level")
        assert run(["upgrade", "status", *servers]) == 0
        shown = capfd.readouterr().out
        assert shown.startswith(f"level    {KNOWN.newest}\n")
        assert "There is nothing to finish" in shown


@pytest.mark.processes
def test_both_commands_ask_a_cluster(ottla_cluster: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    servers = ("--servers", *ottla_cluster)
    assert run(["upgrade", "status", "-o", "json", *servers]) == 0
    [node] = json.loads(capfd.readouterr().out)["nodes"]
    assert node["levels"] == f"{KNOWN.oldest}-{KNOWN.newest}"
    assert run(["upgrade", "check", *servers]) == 1
    shown = capfd.readouterr().out
    assert "1 of 1 voters answer, and none may be down." in shown
    assert "order    n1:" in shown


def test_an_identity_provider_makes_names_without_a_user_valid(ottla_cluster: LocalCluster) -> None:
    with sync.connect(ottla_cluster) as client:
        settings = client.admin.broker_config(1)
    assert not has_other_logins(settings)
    for name in ("oauth.issuer", "tls.ca"):
        (entry,) = (each for each in settings if each.name == name)
        assert has_other_logins([replace(entry, value="x", source="node")])
