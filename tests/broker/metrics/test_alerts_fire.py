"""Prometheus raises the alerts for the right figures, after the right time, and is quiet for healthy ones."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from ottla.cli.generate.monitoring import RULES

DAY_S = 86_400
TOKEN = 'ottla_token_expires_seconds{user="a",token="59c7"}'


def histogram(name: str, labels: str, slowest: str) -> dict[str, str]:
    """Return series in which one of ten durations is in the bucket ``slowest``, and the others are short."""
    return {
        f'{name}_bucket{{{labels}le="{bound}"}}': f"0+{10 if float(bound) >= float(slowest) else 9}"
        for bound in ("0.05", "0.1", "0.25", "0.5", "+Inf")
    }


def quorum(voters: int, *spare: int) -> dict[str, str]:
    of_nodes = {f'ottla_quorum_spare{{instance="{node}"}}': str(each) for node, each in enumerate(spare)}
    return {"ottla_quorum_voters": str(voters), **of_nodes}


def releases(*versions: str) -> dict[str, str]:
    return {f'ottla_build_info{{instance="{node}",version="{each}"}}': "1" for node, each in enumerate(versions)}


def of_group(metric: str, values: str) -> dict[str, str]:
    return {f'ottla_group_{metric}{{consumergroup="g",topic="t"}}': values}


GROUP = {"consumergroup": "g", "topic": "t"}
SYNCS, LAG, QUORUM = "ottla_fsync_seconds", "ottla_loop_lag_seconds", 'log="quorum",'
CASES: list[tuple[str, int, dict[str, str], dict[str, str] | None]] = [
    # the alert, its minutes, the series, and its labels if it fires
    ("OttlaNoSpareVoter", 10, quorum(3, 0, 0), {}),
    ("OttlaNoSpareVoter", 10, quorum(3, 1, 1, 0), None),  # one node knows no leader
    ("OttlaNoSpareVoter", 10, quorum(1, 0), None),
    ("OttlaNodeSilent", 5, {'ottla_node_silent{id="1"}': "0", 'ottla_node_silent{id="2"}': "1"}, {"id": "2"}),
    ("OttlaBalanceBlocked", 15, {'ottla_balance_blocked{obstacle="pinned"}': "2"}, {"obstacle": "pinned"}),
    ("OttlaBalancePaused", 30, {'ottla_balance_paused{reason="nodes_away"}': "1"}, {"reason": "nodes_away"}),
    ("OttlaBalancePaused", 30, {'ottla_balance_paused{reason="upgrade"}': "1"}, None),
    ("OttlaRemoteStoreUnavailable", 5, {"ottla_remote_available": "0"}, {}),
    ("OttlaRemoteStoreFailing", 5, {'ottla_remote_failing{code="SlowDown"}': "1"}, {"code": "SlowDown"}),
    ("OttlaConnectorFailing", 5, {'ottla_connect_failing{code="ExpiredToken"}': "1"}, {"code": "ExpiredToken"}),
    ("OttlaRemoteStoreDiverged", 5, {"ottla_remote_diverged_partitions": "1", "ottla_remote_held_deletions": "0"}, {}),
    ("OttlaUploadsLate", 5, {"ottla_remote_upload_age_seconds": "901"}, {}),
    ("OttlaUploadsLate", 5, {"ottla_remote_upload_age_seconds": "60"}, None),
    ("OttlaRemoteBackupOld", 5, {"ottla_remote_backup_age_seconds": "11000"}, {}),
    ("OttlaRemoteBackupOld", 5, {"ottla_remote_backup_age_seconds": "4000"}, None),
    ("OttlaMirrorLags", 5, {'ottla_mirror_lag_seconds{mirror="dr"}': "61"}, {"mirror": "dr"}),
    ("OttlaMirrorLags", 5, {'ottla_mirror_lag_seconds{mirror="dr"}': "9"}, None),
    ("OttlaGroupBehind", 15, of_group("lag_seconds", "3601"), GROUP),
    ("OttlaGroupBehind", 15, of_group("lag_seconds", "3000"), None),
    ("OttlaGroupStuck", 15, of_group("stuck_seconds", "0+60"), GROUP),
    ("OttlaUnreadRecordsAtRisk", 1, of_group("retention_risk", "1"), GROUP),
    ("OttlaUnreadRecordsDeleted", 1, of_group("expired_records", "_ 990 stale _"), GROUP),  # the group has read on
    ("OttlaLagUnknown", 10, of_group("unknown_partitions", "2"), GROUP),
    ("OttlaSlowQuorumDisk", 10, histogram(SYNCS, QUORUM, "0.25"), {"log": "quorum"}),
    ("OttlaSlowQuorumDisk", 10, histogram(SYNCS, QUORUM, "0.1"), None),
    ("OttlaNodeStalls", 10, histogram(LAG, "", "0.5"), {}),
    ("OttlaNodeStalls", 10, histogram(LAG, "", "0.1"), None),
    ("OttlaNodeOutlier", 1, {'ottla_node_outlier{id="2",cause="cpu"}': "1"}, {"id": "2", "cause": "cpu"}),
    ("OttlaDiskStalled", 1, {"ottla_disk_unfinished_seconds": "11"}, {}),
    ("OttlaClockUntrusted", 1, {"ottla_clock_untrusted": "1"}, {}),
    ("OttlaDiskFilling", 10, {'ottla_disk_days_left{topics="a,b"}': "20"}, {"topics": "a,b"}),
    ("OttlaDiskFilling", 10, {'ottla_disk_days_left{topics=""}': "22"}, None),
    ("OttlaDiskLow", 10, {"ottla_disk_free_ratio": "0.14"}, {}),
    ("OttlaDiskLow", 10, {"ottla_disk_free_ratio": "0.16"}, None),
    ("OttlaDiskFull", 10, {"ottla_disk_room_bytes": "100000000000-100000000"}, {}),  # full in 17 hours
    ("OttlaDiskFull", 10, {"ottla_disk_room_bytes": "100000000000-50000000"}, None),
    ("OttlaCertificateExpires", 10, {"ottla_tls_expires_seconds": str(20 * DAY_S)}, {}),
    ("OttlaCertificateExpires", 10, {"ottla_tls_expires_seconds": str(22 * DAY_S)}, None),
    ("OttlaTokenExpires", 1440, {TOKEN: str(6 * DAY_S)}, {"user": "a", "token": "59c7"}),
    ("OttlaTokenExpires", 1440, {TOKEN: str(8 * DAY_S)}, None),
    ("OttlaMixedReleases", 7 * 1440, releases("1.0", "1.0", "1.1"), {}),
    ("OttlaMixedReleases", 7 * 1440, releases("1.1", "1.1"), None),
    ("OttlaUpgradeUnfinished", 7 * 1440, {"ottla_release_level": "2", "ottla_cluster_level": "1"}, {}),
    ("OttlaUpgradeUnfinished", 7 * 1440, {"ottla_release_level": "2", "ottla_cluster_level": "2"}, None),
]
ANNOTATIONS = {
    "OttlaDiskFilling": {
        "summary": "A disk is full in 20 days. The fastest growing topics are a,b. Add disks, start the nodes with "
        "--remote URL, or delete old records: ottla topic set TOPIC retention.ms=30d "
        "(for a queue, that would delete unfinished jobs)."
    }
}


def script(alert: str, minutes: int, series: dict[str, str], labels: dict[str, str] | None) -> dict[str, Any]:
    """Return a test for promtool: the alert is quiet shortly before its time, and as expected shortly after it."""
    fired = [] if labels is None else [{"exp_labels": labels, "exp_annotations": ANNOTATIONS.get(alert, {})}]
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{each}x{minutes + 5}"} for name, each in series.items()],
        "alert_rule_test": [
            {"alertname": alert, "eval_time": f"{minutes - 1}m", "exp_alerts": []},
            {"alertname": alert, "eval_time": f"{minutes + 5}m", "exp_alerts": fired},
        ],
    }


@pytest.mark.real_system
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
@pytest.mark.parametrize("alert", dict.fromkeys(case[0] for case in CASES))
def test_an_alert_fires_only_when_it_should(alert: str, tmp_path: Path) -> None:
    (group,) = yaml.safe_load(RULES)["groups"]
    rules = [rule for rule in group["rules"] if rule["alert"] == alert]  # a week of all rules would take long
    cases = [case for case in CASES if case[0] == alert]
    step = "1m" if cases[0][1] < 60 else "5m"
    tests = {"rule_files": ["rules.yml"], "evaluation_interval": step, "tests": [script(*case) for case in cases]}
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "ottla", "rules": rules}]}))
    (tmp_path / "tests.yml").write_text(yaml.safe_dump(tests))
    done = subprocess.run(["promtool", "test", "rules", "tests.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
