"""The metrics about voters, silent nodes, levels, certificates, disks and delays have the right values."""

import json
import shutil
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client.core import Metric
from prometheus_client.parser import text_string_to_metric_families

from ottla.broker.metrics.node_metrics import (
    ClusterCollector,
    ClusterView,
    ExpiryCollector,
    LatencyHistogram,
    timing_syncs,
)
from ottla.cli.main import run
from ottla.client.testing import cluster
from ottla.raft.consensus.wal import WriteAheadLog
from ottla.raft.metadata.image import Broker, Token, empty_image
from ottla.raft.peers.feature_levels import KNOWN
from tests.helpers.certificates import node_files
from tests.helpers.polling import wait_until

DEADLINE_S = 60.0


def values(families: Iterable[Metric]) -> dict[str, float]:
    """Return each sample by its name and the values of its labels, such as ``ottla_node_silent 2``."""
    return {" ".join((each.name, *each.labels.values())): each.value for family in families for each in family.samples}


def state(nodes: int, voters: int, fenced: tuple[int, ...] = (), *, has_leader: bool = True, **image: Any) -> Any:
    brokers = {n: Broker(n, 1, "run", "disk", "h", n, None, n in fenced, False, 1) for n in range(1, nodes + 1)}
    view = ClusterView(
        replace(empty_image("id", KNOWN.newest), brokers=brokers, **image), range(1, voters + 1), has_leader
    )
    return values(ClusterCollector(lambda: view, "1.2.3").collect())


@pytest.mark.parametrize(
    ("nodes", "voters", "fenced", "spare"),
    [
        (1, 1, (), 0),
        (3, 3, (), 1),
        (3, 3, (2,), 0),
        (3, 3, (2, 3), 0),
        (4, 3, (4,), 1),  # an observer is silent
        (4, 3, (1,), 0),  # an observer is no spare voter
        (2, 3, (), 0),  # a voter was removed from the cluster, but still has its vote
        (4, 4, (), 1),
        (5, 5, (), 2),
        (5, 5, (1,), 1),
    ],
)
def test_spare_voters(nodes: int, voters: int, fenced: tuple[int, ...], spare: int) -> None:
    found = state(nodes, voters, fenced)
    assert (found["ottla_quorum_voters"], found["ottla_quorum_spare"]) == (voters, spare)
    assert tuple(n for n in range(1, nodes + 1) if found[f"ottla_node_silent {n}"]) == fenced


def test_a_node_without_a_leader_does_not_trust_its_metadata() -> None:
    found = state(3, 3, has_leader=False)
    assert found["ottla_quorum_spare"] == 0
    assert "ottla_node_silent 1" not in found


def test_an_upgrade_is_unfinished_until_the_level_can_be_used() -> None:
    finished, sealing = state(1, 1), state(1, 1, open_level=1)
    assert finished["ottla_cluster_level"] == finished["ottla_release_level"] == KNOWN.newest
    assert (sealing["ottla_cluster_level"], sealing["ottla_build_info 1.2.3"]) == (1, 1)


def test_the_tokens_that_expire_next() -> None:
    tokens = {number.to_bytes(6) * 2: Token("a", 1_000 * number) for number in range(300, 0, -1)}
    clock: Any = SimpleNamespace(now_ms=lambda: 5_000)
    *_, family = ExpiryCollector(lambda: None, list, clock, lambda: tokens).collect()
    assert [sample.value for sample in family.samples] == list(range(1, 201)), "without those that have expired"
    assert family.samples[0].labels == {"user": "a", "token": "000000000006"}


def test_the_certificate_and_the_fullest_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    def usage(path: Path) -> SimpleNamespace:
        if path.name == "broken":
            raise OSError
        return SimpleNamespace(total=105, used=100 - int(path.name), free=int(path.name))

    def found(expires_ms: int | None, *disks: str) -> dict[str, float]:
        clock: Any = SimpleNamespace(now_ms=lambda: 5_000)
        return values(ExpiryCollector(lambda: expires_ms, lambda: map(Path, disks), clock).collect())

    monkeypatch.setattr(shutil, "disk_usage", usage)
    assert found(65_000, "80", "broken", "10") == {"ottla_tls_expires_seconds": 60, "ottla_disk_free_ratio": 0.1}
    assert found(4_000) == {"ottla_tls_expires_seconds": -1}
    assert found(None, "broken") == {}


async def test_only_syncs_count_as_syncs() -> None:
    async def at_once(call: Callable[[], Any]) -> Any:
        return call()

    clock: Any = SimpleNamespace(monotonic=iter((7.0, 7.2)).__next__)
    wal, taken, expected = WriteAheadLog.__new__(WriteAheadLog), LatencyHistogram(), LatencyHistogram()
    wal._files = SimpleNamespace(sync=lambda: None)  # type: ignore[assignment]
    timed = timing_syncs(at_once, at_once, clock, taken)
    assert await timed(lambda: "a snapshot") == "a snapshot"
    assert not any(taken.counts)
    await timed(wal.sync_file)
    expected.observe(0.2)
    assert taken.counts == expected.counts


def scrape(address: str) -> dict[str, float]:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=DEADLINE_S) as response:
        return values(text_string_to_metric_families(response.read().decode()))


def test_a_node_reports_its_certificate_and_its_syncs(tmp_path: Path) -> None:
    files = node_files(tmp_path)
    files.certificate.chmod(0o600)
    with cluster(tls_cert=str(files.certificate), tls_ca=str(files.ca)) as running:
        found = scrape(running.servers[0])
    assert round(found["ottla_tls_expires_seconds"] / 86_400) == 90
    assert found["ottla_fsync_seconds_count quorum"] > 0
    assert 0 < found["ottla_disk_free_ratio"] <= 1


@pytest.mark.slow
def test_metrics_and_commands_agree_while_voters_fail(capfd: pytest.CaptureFixture[str]) -> None:
    def output(*words: str, code: int = 0) -> Any:
        assert run([*words, "--servers", address]) == code
        return capfd.readouterr()

    def agree_on(spare: int, silent: float | None) -> None:
        """Wait until both have noticed the last failure. ``silent`` is the metric of node 3."""

        def observe() -> tuple[float, int, float | None]:
            found, status = scrape(address), json.loads(output("status", "-o", "json").out)
            return found["ottla_quorum_spare"], status["spare_voters"], found.get("ottla_node_silent 3")

        wait_until(observe, accept=lambda seen: seen == (max(0, spare), spare, silent), interval_s=0.05)

    with cluster(nodes=3) as running:
        address = running.servers[0]
        agree_on(1, 0)
        running.kill(3)
        agree_on(0, 1)
        assert "Warning: n3 is down. If n2 stops too, the quorum loses its majority" in output("node", "drain", "2").err
        assert "drained" in output("node", "ls").out, "a warning is no refusal"
        running.kill(2)
        agree_on(-1, None)
        assert "The metadata quorum has no leader." in output("doctor", code=1).out
