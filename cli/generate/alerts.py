"""The alert rules for Prometheus (docs/reference/monitoring.md).

Most rules only present the nodes' diagnosis, the metric ``ottla_problem``. The others find what it cannot: a node that
reports nothing, and trends over minutes or days. Every aggregation keeps the cluster's labels, so that the series of a
healthy cluster cannot outweigh those of a sick one.
"""

import json
from collections.abc import Iterator
from typing import NamedTuple

CLUSTER = "cluster_id, cluster_name"


class Alert(NamedTuple):
    """A rule. It fires when ``expression`` has had a result for ``duration``."""

    name: str
    expression: str
    duration: str = ""


class Presented(NamedTuple):
    """An alert for the problems with a ``code``, and perhaps only one ``reason``."""

    name: str
    code: str
    duration: str = ""
    reason: str = ""


PRESENTED = (
    Presented("OttlaPartitionWithoutLeader", "OTTLA-NO-LEADER", "30s"),
    Presented("OttlaNodeSilent", "OTTLA-NODE-SILENT|OTTLA-NODE-FENCED", "5m"),
    Presented("OttlaNodeOutlier", "OTTLA-NODE-OUTLIER", "1m"),
    Presented("OttlaUnderReplicated", "OTTLA-BEHIND|OTTLA-TOO-FEW-IN-SYNC", "10m"),
    Presented("OttlaBalanceBlocked", "OTTLA-BALANCE-BLOCKED", "15m"),
    Presented("OttlaDiskFull", "OTTLA-DISK-FULL"),
    Presented("OttlaDiskFilling", "OTTLA-DISK-FILLING", "10m"),
    Presented("OttlaDiskFailed", "OTTLA-DISK-FAILED|OTTLA-REPLICAS-OFFLINE", "1m"),
    Presented("OttlaReplicasDiffer", "OTTLA-REPLICAS-DIFFER"),
    Presented("OttlaCommittedRecordsDropped", "OTTLA-RECORDS-DROPPED"),
    Presented("OttlaClockUntrusted", "OTTLA-CLOCK", "1m"),
    Presented("OttlaFilesRefused", "OTTLA-FILE-LIMIT"),
    Presented("OttlaRemoteStoreUnavailable", "OTTLA-REMOTE-STORE", "5m", "unavailable|not_begun"),
    Presented("OttlaRemoteStoreFailing", "OTTLA-REMOTE-STORE", "5m", "failing"),
    Presented("OttlaRemoteStoreDiverged", "OTTLA-REMOTE-STORE", "5m", "diverged"),
    Presented("OttlaUploadsLate", "OTTLA-REMOTE-STORE", "5m", "late"),
    Presented("OttlaRemoteDataDamaged", "OTTLA-REMOTE-STORE", "", "damaged"),
    Presented("OttlaTransactionStuck", "OTTLA-TRANSACTION-STUCK", "1m"),
    Presented("OttlaGroupStuck", "OTTLA-GROUP-STUCK", "15m"),
    Presented("OttlaUnreadRecordsAtRisk", "OTTLA-UNREAD-AT-RISK", "1m"),
    Presented("OttlaUnreadRecordsDeleted", "OTTLA-UNREAD-DELETED"),
    Presented("OttlaCertificateExpires", "OTTLA-CERTIFICATE", "10m"),
    Presented("OttlaMixedReleases", "OTTLA-MIXED-RELEASES", "7d"),
    Presented("OttlaMirrorLags", "OTTLA-MIRROR-BEHIND", "5m"),
)
_MEASURED_CODES = ("OTTLA-NO-QUORUM-LEADER", "OTTLA-VOTERS")
"""Their alerts below must also fire if no node can make a diagnosis."""


def _by_cluster(function: str, series: str, *labels: str) -> str:
    """Aggregate series for each cluster, which ottla_cluster_info names, and for their own ``labels``."""
    info = f"topk by (instance) (1, max by (instance, {CLUSTER}) (ottla_cluster_info))"
    return f"{function} by ({', '.join((CLUSTER, *labels))}) (({series}) * on (instance) group_left ({CLUSTER}) {info})"


def _of_groups(series: str) -> str:
    return _by_cluster("max", series, "consumergroup", "topic")


_PRODUCE = _by_cluster("sum", 'rate(ottla_request_seconds_bucket{api="produce"}[5m])', "le")
_SPARE, _VOTERS = _by_cluster("max", "ottla_quorum_spare"), _by_cluster("max", "ottla_quorum_voters")
_LEVELS = _by_cluster("max", "ottla_release_level"), _by_cluster("max", "ottla_cluster_level")
MEASURED = (
    Alert("OttlaNodeDown", 'up{job="ottla"} == 0', "5m"),
    Alert("OttlaNoQuorumLeader", f"{_by_cluster('sum', 'ottla_raft_is_leader')} < 1", "30s"),
    Alert("OttlaNoSpareVoter", f"{_SPARE} < 1 and {_VOTERS} > 2", "10m"),
    Alert("OttlaElections", f"{_by_cluster('max', 'changes(ottla_raft_term[10m])')} >= 3"),
    Alert(
        "OttlaSlowQuorumDisk",
        'histogram_quantile(0.99, rate(ottla_fsync_seconds_bucket{log="quorum"}[5m])) > 0.1',
        "10m",
    ),
    Alert("OttlaNodeStalls", "histogram_quantile(0.99, rate(ottla_loop_lag_seconds_bucket[5m])) > 0.2", "10m"),
    Alert("OttlaSlowWrites", f"histogram_quantile(0.99, {_PRODUCE}) > 1", "10m"),
    Alert("OttlaMemoryLimit", "ottla_inflight_waiting > 0", "10m"),
    Alert("OttlaOpenFiles", 'process_open_fds{job="ottla"} / process_max_fds{job="ottla"} > 0.8', "5m"),
    Alert("OttlaDiskLow", "ottla_disk_free_ratio < 0.15", "10m"),
    Alert("OttlaDiskStalled", "ottla_disk_unfinished_seconds > 10", "1m"),
    Alert("OttlaLogDamaged", "ottla_log_damaged > 0"),
    Alert(
        "OttlaBalancePaused", _by_cluster("min", 'ottla_balance_paused{reason!="upgrade"}', "reason") + " > 0", "30m"
    ),
    Alert(
        "OttlaLagGrows",
        _of_groups("kafka_consumergroup_lag_sum > 10000 and deriv(kafka_consumergroup_lag_sum[30m]) > 0"),
        "30m",
    ),
    Alert("OttlaGroupBehind", f"{_of_groups('ottla_group_lag_seconds')} > 3600", "15m"),
    Alert("OttlaLagUnknown", f"{_of_groups('ottla_group_unknown_partitions')} > 0", "10m"),
    Alert("OttlaJobsGivenUp", "increase(ottla_queue_dead_total[10m]) > 0"),
    Alert("OttlaConnectorFailing", "ottla_connect_failing > 0", "5m"),
    Alert(
        "OttlaTokenExpires", f"{_by_cluster('min', 'ottla_token_expires_seconds', 'user', 'token')} < 7 * 86400", "1d"
    ),
    Alert("OttlaUpgradeUnfinished", " > ".join(_LEVELS), "7d"),
    Alert("OttlaBackupOld", f"{_by_cluster('min', 'ottla_backup_age_seconds')} > 93600"),
    Alert("OttlaRemoteBackupOld", "ottla_remote_backup_age_seconds > 3 * 3600", "5m"),
)
_SUMMARY = (
    "{{ $labels.code }} at {{ $labels.subject }} in {{ $labels.cluster_name }}. For the remedy, run: ottla doctor"
)


def _problems(selector: str) -> str:
    """Select problems without the labels of the node that reports them, since that changes with each election."""
    return f"max by ({CLUSTER}, code, reason, severity, subject) (ottla_problem{{{selector}}})"


def _presented() -> Iterator[Alert]:
    for name, code, duration, reason in PRESENTED:
        yield Alert(name, _problems(f'code=~"{code}"' + (f', reason=~"{reason}"' if reason else "")), duration)
    named = "|".join(dict.fromkeys((*(each.code for each in PRESENTED), *_MEASURED_CODES)))
    yield Alert("OttlaProblem", _problems(f'code!~"{named}"'), "10m")


def rules_file() -> str:
    """Return the rules in Prometheus's YAML."""
    lines = ["groups:", "  - name: ottla", "    interval: 15s", "    rules:"]
    for alert in (*_presented(), *MEASURED):
        lines += f"      - alert: {alert.name}", f"        expr: >-\n          {alert.expression}"
        if alert.duration:
            lines.append(f"        for: {alert.duration}")
        if alert not in MEASURED:
            lines += "        annotations:", f"          summary: {json.dumps(_SUMMARY)}"
    return "\n".join((*lines, ""))
