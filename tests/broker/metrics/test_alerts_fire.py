"""Prometheus raises the alerts for the right figures, after the right time, and is quiet for healthy ones."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from ottla.cli.generate.alerts import rules_file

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


def problem(alert: str, minutes: int, code: str, reason: str = "", *, fires: bool = True) -> tuple[Any, ...]:
    labels = {**SICK, "code": code, "severity": "error", "subject": "node:2"} | ({"reason": reason} if reason else {})
    series = "ottla_problem{" + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"
    return alert, minutes, {series: "1"}, labels if fires else None


def of_group(metric: str, values: str) -> dict[str, str]:
    return {f'ottla_group_{metric}{{consumergroup="g",topic="t"}}': values}


SICK = {"cluster_id": "sick", "cluster_name": "shop"}
EXPRESSIONS = {rule["alert"]: rule["expr"] for rule in yaml.safe_load(rules_file())["groups"][0]["rules"]}
GROUP = {"consumergroup": "g", "topic": "t"}
SYNCS, LAG, QUORUM = "ottla_fsync_seconds", "ottla_loop_lag_seconds", 'log="quorum",'
CASES: list[tuple[str, int, dict[str, str], dict[str, str] | None]] = [
    # the alert, its minutes, the series, and its labels if it fires
    problem("OttlaNodeSilent", 5, "OTTLA-NODE-SILENT"),
    problem("OttlaNodeSilent", 5, "OTTLA-NODE-GONE", fires=False),
    problem("OttlaUploadsLate", 5, "OTTLA-REMOTE-STORE", "late"),
    problem("OttlaUploadsLate", 5, "OTTLA-REMOTE-STORE", "failing", fires=False),
    problem("OttlaProblem", 10, "OTTLA-APPLICATION-FAILED"),
    problem("OttlaProblem", 10, "OTTLA-NODE-SILENT", fires=False),  # it has an alert of its own
    ("OttlaNoQuorumLeader", 1, {"ottla_raft_is_leader": "0"}, {}),
    ("OttlaNoQuorumLeader", 1, {"ottla_raft_is_leader": "1"}, None),
    ("OttlaBackupOld", 1, {"ottla_backup_age_seconds": "0+90000"}, {}),
    ("OttlaNoSpareVoter", 10, quorum(3, 0, 0), {}),
    ("OttlaNoSpareVoter", 10, quorum(3, 1, 1, 0), None),  # one node knows no leader
    ("OttlaNoSpareVoter", 10, quorum(1, 0), None),
    ("OttlaBalancePaused", 30, {'ottla_balance_paused{reason="nodes_away"}': "1"}, {"reason": "nodes_away"}),
    ("OttlaBalancePaused", 30, {'ottla_balance_paused{reason="upgrade"}': "1"}, None),
    ("OttlaConnectorFailing", 5, {'ottla_connect_failing{code="ExpiredToken"}': "1"}, {"code": "ExpiredToken"}),
    ("OttlaRemoteBackupOld", 5, {"ottla_remote_backup_age_seconds": "11000"}, {}),
    ("OttlaRemoteBackupOld", 5, {"ottla_remote_backup_age_seconds": "4000"}, None),
    ("OttlaGroupBehind", 15, of_group("lag_seconds", "3601"), GROUP),
    ("OttlaGroupBehind", 15, of_group("lag_seconds", "3000"), None),
    ("OttlaLagUnknown", 10, of_group("unknown_partitions", "2"), GROUP),
    ("OttlaSlowQuorumDisk", 10, histogram(SYNCS, QUORUM, "0.25"), {"log": "quorum"}),
    ("OttlaSlowQuorumDisk", 10, histogram(SYNCS, QUORUM, "0.1"), None),
    ("OttlaNodeStalls", 10, histogram(LAG, "", "0.5"), {}),
    ("OttlaNodeStalls", 10, histogram(LAG, "", "0.1"), None),
    ("OttlaDiskStalled", 1, {"ottla_disk_unfinished_seconds": "11"}, {}),
    ("OttlaDiskLow", 10, {"ottla_disk_free_ratio": "0.14"}, {}),
    ("OttlaDiskLow", 10, {"ottla_disk_free_ratio": "0.16"}, None),
    ("OttlaTokenExpires", 1440, {TOKEN: str(6 * DAY_S)}, {"user": "a", "token": "59c7"}),
    ("OttlaTokenExpires", 1440, {TOKEN: str(8 * DAY_S)}, None),
    ("OttlaUpgradeUnfinished", 7 * 1440, {"ottla_release_level": "2", "ottla_cluster_level": "1"}, {}),
    ("OttlaUpgradeUnfinished", 7 * 1440, {"ottla_release_level": "2", "ottla_cluster_level": "2"}, None),
]
HEALTHY = {
    "ottla_raft_is_leader": 1,
    "ottla_quorum_spare": 1,
    "ottla_quorum_voters": 3,
    "ottla_backup_age_seconds": 600,
    "ottla_release_level": 2,
    "ottla_cluster_level": 2,
}
"""The series of a second cluster with the same name, which Prometheus scrapes in every case."""


def script(alert: str, minutes: int, series: dict[str, str], labels: dict[str, str] | None) -> dict[str, Any]:
    """Return a test for promtool: the alert is quiet shortly before its time, and as expected shortly after it."""
    fired = []
    if labels is not None:
        summary = f"{labels.get('code')} at node:2 in shop. For the remedy, run: ottla doctor"
        labels = labels | (SICK if "cluster_id" in EXPRESSIONS[alert] else {})
        fired = [{"exp_labels": labels, "exp_annotations": {"summary": summary} if "subject" in labels else {}}]
    info = 'ottla_cluster_info{{instance="{}",cluster_id="{}",cluster_name="shop"}}'
    series = series | {info.format(node, "sick"): "1" for node in ("", 0, 1, 2)} | {info.format("h", "healthy"): "1"}
    series |= {f'{name}{{instance="h"}}': str(value) for name, value in HEALTHY.items()}
    series['ottla_balance_paused{instance="h",reason="nodes_away"}'] = "0"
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
    (group,) = yaml.safe_load(rules_file())["groups"]
    rules = [rule for rule in group["rules"] if rule["alert"] == alert]  # a week of all rules would take long
    cases = [case for case in CASES if case[0] == alert]
    step = "1m" if cases[0][1] < 60 else "5m"
    tests = {"rule_files": ["rules.yml"], "evaluation_interval": step, "tests": [script(*case) for case in cases]}
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "ottla", "rules": rules}]}))
    (tmp_path / "tests.yml").write_text(yaml.safe_dump(tests))
    done = subprocess.run(["promtool", "test", "rules", "tests.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
