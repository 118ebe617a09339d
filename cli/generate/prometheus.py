"""The files with which Prometheus watches a cluster: what it reads, and its alerts (docs/alerts.md)."""

from collections.abc import Sequence
from pathlib import Path

from ottla.client.errors import OttlaError

from ..output import talk
from .machines import HTTP_PORT

CONFIG_FILE, RULES_FILE = "prometheus.yml", "ottla-alerts.yml"
CONFIG = """\
rule_files:
  - ottla-alerts.yml
scrape_configs:
  - job_name: ottla
    scrape_interval: 15s
    static_configs:
      - targets: [{targets}]
  # the names of dashboards for Kafka, with figures of each partition
  - job_name: kafka
    scrape_interval: 15s
    metrics_path: /metrics/kafka
    static_configs:
      - targets: [{targets}]
"""
RULES = """\
groups:
  - name: ottla
    interval: 15s
    rules:
      - alert: OttlaNodeDown
        expr: up{job="ottla"} == 0
        for: 5m
      - alert: OttlaNodeSilent
        expr: max by (id) (ottla_node_silent) > 0
        for: 5m
      - alert: OttlaNoSpareVoter
        expr: max(ottla_quorum_spare) < 1 and max(ottla_quorum_voters) > 2
        for: 10m
      - alert: OttlaNoQuorumLeader
        expr: sum(ottla_raft_is_leader) < 1
        for: 30s
      - alert: OttlaElections
        expr: max(changes(ottla_raft_term[10m])) >= 3
      - alert: OttlaSlowQuorumDisk
        expr: histogram_quantile(0.99, rate(ottla_fsync_seconds_bucket{log="quorum"}[5m])) > 0.1
        for: 10m
      - alert: OttlaNodeStalls
        expr: histogram_quantile(0.99, rate(ottla_loop_lag_seconds_bucket[5m])) > 0.2
        for: 10m
      - alert: OttlaPartitionWithoutLeader
        expr: max(ottla_partitions_leaderless) > 0
        for: 30s
      - alert: OttlaUnderReplicated
        expr: sum(ottla_partitions_under_replicated) > 0
        for: 10m
      - alert: OttlaDiskFailed
        expr: ottla_log_directories_failed > 0
      - alert: OttlaLogDamaged
        expr: ottla_log_damaged > 0
      - alert: OttlaDiskLow
        expr: ottla_disk_free_ratio < 0.15
        for: 10m
      - alert: OttlaDiskFull
        expr: ottla_disk_room_bytes < 5e9 or predict_linear(ottla_disk_room_bytes[6h], 86400) < 0
        for: 10m
      - alert: OttlaOpenFiles
        expr: process_open_fds{job="ottla"} / process_max_fds{job="ottla"} > 0.8
        for: 5m
      - alert: OttlaFilesRefused
        expr: increase(ottla_file_refusals_total[10m]) > 0
      - alert: OttlaMemoryLimit
        expr: ottla_inflight_waiting > 0
        for: 10m
      - alert: OttlaSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(ottla_request_seconds_bucket{api="produce"}[5m]))) > 1
        for: 10m
      - alert: OttlaTransactionStuck
        expr: ottla_transactions_oldest_seconds > 960
      - alert: OttlaLagGrows
        expr: kafka_consumergroup_lag_sum > 10000 and deriv(kafka_consumergroup_lag_sum[30m]) > 0
        for: 30m
      - alert: OttlaCertificateExpires
        expr: ottla_tls_expires_seconds < 21 * 86400
        for: 10m
      - alert: OttlaTokenExpires
        expr: min by (user, token) (ottla_token_expires_seconds) < 7 * 86400
        for: 1d
      - alert: OttlaMixedReleases
        expr: count(count by (version) (ottla_build_info)) > 1
        for: 7d
      - alert: OttlaUpgradeUnfinished
        expr: max(ottla_release_level) > max(ottla_cluster_level)
        for: 7d
      - alert: OttlaBackupOld
        expr: min(ottla_backup_age_seconds) > 93600
      - alert: OttlaJobsGivenUp
        expr: increase(ottla_queue_dead_total[10m]) > 0
"""


def files(names: Sequence[str], processes: int = 1) -> dict[str, str]:
    """Return the content of each file, by its name. Each machine runs ``processes`` nodes, whose ports count up."""
    targets = ", ".join(f'"{name}:{HTTP_PORT + number}"' for name in names for number in range(processes))
    return {CONFIG_FILE: CONFIG.format(targets=targets), RULES_FILE: RULES}


def print_files(names: Sequence[str], processes: int = 1) -> None:
    """Print both files, each after a comment with its name."""
    print("\n".join(f"# {name}\n{text}" for name, text in files(names, processes).items()), end="")


def write_files(names: Sequence[str], directory: Path, processes: int = 1) -> None:
    """Write both files. Raises OttlaError if one of them exists."""
    found = files(names, processes)
    taken = next((directory / name for name in found if (directory / name).exists()), None)
    if taken is not None:
        raise OttlaError(f"{taken} exists already.", code="OTTLA-DATA-UNUSABLE", hint="Name a new directory.")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in found.items():
            (directory / name).write_text(text)
    except OSError as error:
        raise OttlaError(f"{directory}: {error.strerror}.", code="OTTLA-DATA-UNUSABLE") from error
    talk(f"Wrote {' and '.join(found)} into {directory}.")
