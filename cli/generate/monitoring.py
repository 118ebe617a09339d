"""The scrape configuration and alerts for Prometheus (docs/guides/alerts.md), and a Grafana dashboard."""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ottla.client.errors import OttlaError
from ottla.common.messages import eprint

from .nodes import HTTP_PORT

CONFIG_FILE, RULES_FILE = "prometheus.yml", "ottla-alerts.yml"
CONFIG = """\
rule_files:
  - ottla-alerts.yml
scrape_configs:
  - job_name: ottla
    scrape_interval: 15s
    static_configs:
      - targets: [{targets}]
  # per-partition metrics, under the names that Kafka dashboards use
  - job_name: kafka
    scrape_interval: 15s
    metrics_path: /metrics/kafka
    static_configs:
      - targets: [{targets}]
  # OttlaConnectorFailing needs the addresses of Connect's workers:
  # - job_name: ottla-connect
  #   static_configs:
  #     - targets: ["worker:8083"]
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
      - alert: OttlaBalanceBlocked
        expr: max by (obstacle) (ottla_balance_blocked) > 0
        for: 15m
      - alert: OttlaBalancePaused
        expr: min by (reason) (ottla_balance_paused{reason!="upgrade"}) > 0
        for: 30m
      - alert: OttlaRemoteStoreUnavailable
        expr: ottla_remote_available == 0
        for: 5m
      - alert: OttlaRemoteStoreFailing
        expr: ottla_remote_failing > 0
        for: 5m
      - alert: OttlaRemoteStoreDiverged
        expr: ottla_remote_diverged_partitions + ottla_remote_held_deletions > 0
        for: 5m
      - alert: OttlaUploadsLate
        expr: ottla_remote_upload_age_seconds > 600
        for: 5m
      - alert: OttlaRemoteDataDamaged
        expr: increase(ottla_remote_damaged_reads[1h]) > 0
      - alert: OttlaRemoteBackupOld
        expr: ottla_remote_backup_age_seconds > 3 * 3600
        for: 5m
      - alert: OttlaDiskFailed
        expr: ottla_log_directories_failed > 0
      - alert: OttlaLogDamaged
        expr: ottla_log_damaged > 0
      - alert: OttlaReplicasDiffer
        expr: ottla_log_differing > 0
      - alert: OttlaCommittedRecordsDropped
        expr: ottla_log_committed_dropped > 0
      - alert: OttlaClockUntrusted
        expr: ottla_clock_untrusted > 0
        for: 1m
      - alert: OttlaNodeOutlier
        expr: max by (id, cause) (ottla_node_outlier) > 0
        for: 1m
      - alert: OttlaDiskStalled
        expr: ottla_disk_unfinished_seconds > 10
        for: 1m
      - alert: OttlaDiskFilling
        expr: ottla_disk_days_left < 21
        for: 10m
        annotations:
          summary: >-
            A disk is full in {{ $value | printf "%.0f" }} days. The fastest growing topics are {{ $labels.topics }}.
            Add disks, start the nodes with --remote URL, or delete old records: ottla topic set TOPIC retention.ms=30d
            (for a queue, that would delete unfinished jobs).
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
        expr: >-
          max by (consumergroup, topic)
          (kafka_consumergroup_lag_sum > 10000 and deriv(kafka_consumergroup_lag_sum[30m]) > 0)
        for: 30m
      - alert: OttlaGroupBehind
        expr: max by (consumergroup, topic) (ottla_group_lag_seconds) > 3600
        for: 15m
      - alert: OttlaGroupStuck
        expr: max by (consumergroup, topic) (ottla_group_stuck_seconds) > 900
      - alert: OttlaUnreadRecordsAtRisk
        expr: max by (consumergroup, topic) (ottla_group_retention_risk) > 0
        for: 1m
      - alert: OttlaUnreadRecordsDeleted
        expr: max by (consumergroup, topic) (max_over_time(ottla_group_expired_records[1h])) > 0
      - alert: OttlaLagUnknown
        expr: max by (consumergroup, topic) (ottla_group_unknown_partitions) > 0
        for: 10m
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
      - alert: OttlaMirrorLags
        expr: max by (mirror) (ottla_mirror_lag_seconds) > 60
        for: 5m
      - alert: OttlaJobsGivenUp
        expr: increase(ottla_queue_dead_total[10m]) > 0
      - alert: OttlaConnectorFailing
        expr: ottla_connect_failing > 0
        for: 5m
"""


LOGIN = """\
    scheme: https
    tls_config: {{ca_file: {ca}}}
    authorization: {{credentials_file: {token}}}
"""


class ScrapeLogin(NamedTuple):
    """The files with which Prometheus logs in to a secured cluster."""

    ca: str
    token: str


def files(names: Sequence[str], processes: int = 1, login: ScrapeLogin | None = None) -> dict[str, str]:
    """Return Prometheus's config and alert rules by file name. Each machine has ``processes`` consecutive ports."""
    targets = ", ".join(f'"{name}:{HTTP_PORT + number}"' for name in names for number in range(processes))
    config = CONFIG.format(targets=targets)
    if login is not None:
        lines = LOGIN.format(ca=json.dumps(login.ca), token=json.dumps(login.token))
        config = config.replace("\n    static_configs:", f"\n{lines}    static_configs:")
    return {CONFIG_FILE: config, RULES_FILE: RULES}


def print_files(names: Sequence[str], processes: int = 1, login: ScrapeLogin | None = None) -> None:
    """Print Prometheus's config file and alert rules, each after a comment with its file name."""
    print("\n".join(f"# {name}\n{text}" for name, text in files(names, processes, login).items()), end="")


def write_files(names: Sequence[str], directory: Path, processes: int = 1, login: ScrapeLogin | None = None) -> None:
    """Write Prometheus's config file and alert rules into ``directory``. Raises OttlaError if either file exists."""
    found = files(names, processes, login)
    taken = next((directory / name for name in found if (directory / name).exists()), None)
    if taken is not None:
        raise OttlaError(f"{taken} exists already.", code="OTTLA-DATA-UNUSABLE", hint="Name a new directory.")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in found.items():
            (directory / name).write_text(text)
    except OSError as error:
        raise OttlaError(f"{directory}: {error.strerror}.", code="OTTLA-DATA-UNUSABLE") from error
    eprint(f"Wrote {' and '.join(found)} into {directory}.")


# --- Grafana ----------------------------------------------------------------------------------------------------------
# A dashboard of the metrics of `/metrics` and `/metrics/kafka`.

OF_NODES = 'instance=~"$node"'
OF_TOPICS = 'topic=~"$topic"'
OF_GROUPS = 'consumergroup=~"$group",topic=~"$topic"'
COLUMNS, HEIGHT = 24, 8
SOURCE = {"type": "prometheus", "uid": "$source"}


class Panel(NamedTuple):
    """A chart. ``query`` is in PromQL, ``legend`` names its lines, and ``unit`` is one of Grafana's."""

    title: str
    query: str
    legend: str = "{{instance}}"
    unit: str = "short"


def _traffic(name: str) -> str:
    return f"sum(rate(kafka_server_brokertopicmetrics_{name}_total{{{OF_TOPICS}}}[$__rate_interval])) by (topic)"


def _phases(api: str) -> str:
    rate = f'rate(ottla_request_phase_seconds_%s{{{OF_NODES},api="{api}"}}[$__rate_interval])'
    return f"sum by (phase) ({rate % 'sum'}) / sum by (phase) ({rate % 'count'})"


ROWS: dict[str, tuple[Panel, ...]] = {
    "Cluster": (
        Panel("Nodes up", 'sum(up{job="ottla"})', "nodes"),
        Panel("Offline partitions", "max(ottla_partitions_leaderless)", "partitions"),
        Panel("Under-replicated partitions", "sum(ottla_partitions_under_replicated)", "partitions"),
        Panel(
            "Produce p99",
            "histogram_quantile(0.99, "
            'sum by (le) (rate(ottla_request_seconds_bucket{api="produce"}[$__rate_interval])))',
            "p99",
            "s",
        ),
    ),
    "Requests": (
        Panel(
            "Errors",
            f"sum by (api, error) (rate(ottla_api_errors_total{{{OF_NODES}}}[$__rate_interval]))",
            "{{api}} {{error}}",
            "cps",
        ),
        Panel("Produce, mean time by phase", _phases("produce"), "{{phase}}", "s"),
        Panel("Fetch, mean time by phase", _phases("fetch"), "{{phase}}", "s"),
        Panel(
            "Fsync p99",
            f"histogram_quantile(0.99, rate(ottla_fsync_seconds_bucket{{{OF_NODES}}}[$__rate_interval]))",
            "{{instance}} {{log}}",
            "s",
        ),
    ),
    "Nodes": (
        Panel("CPU", f"rate(process_cpu_seconds_total{{{OF_NODES}}}[$__rate_interval])", unit="percentunit"),
        Panel("Memory", f"process_resident_memory_bytes{{{OF_NODES}}}", unit="bytes"),
        Panel("Free space on the fullest disk", f"ottla_disk_room_bytes{{{OF_NODES}}}", unit="bytes"),
        Panel("Leader count", f"ottla_partitions_led{{{OF_NODES}}}"),
    ),
    "Topics": (
        Panel("Bytes in", _traffic("bytesin"), "{{topic}}", "Bps"),
        Panel("Bytes out", _traffic("bytesout"), "{{topic}}", "Bps"),
        Panel("Records in", _traffic("messagesin"), "{{topic}}", "wps"),
        Panel("Log size, all replicas", f"sum(kafka_log_log_size{{{OF_TOPICS}}}) by (topic)", "{{topic}}", "bytes"),
    ),
    "Consumer groups": (
        Panel(
            "Lag",
            f"sum(kafka_consumergroup_lag{{{OF_GROUPS}}}) by (consumergroup, topic)",
            "{{consumergroup}} {{topic}}",
        ),
        Panel(
            "Age of the oldest unread record",
            f"max(ottla_group_lag_seconds{{{OF_GROUPS}}}) by (consumergroup, topic)",
            "{{consumergroup}} {{topic}}",
            "s",
        ),
        Panel(
            "Records consumed",
            f"sum(rate(kafka_consumergroup_current_offset{{{OF_GROUPS}}}[$__rate_interval])) by (consumergroup, topic)",
            "{{consumergroup}} {{topic}}",
            "rps",
        ),
        Panel("Members", 'kafka_consumergroup_members{job="ottla",consumergroup=~"$group"}', "{{consumergroup}}"),
    ),
}
VARIABLES = {
    "node": 'label_values(up{job="ottla"}, instance)',
    "topic": "label_values(kafka_topic_partitions, topic)",
    "group": "label_values(kafka_consumergroup_members, consumergroup)",
}


def dashboard() -> str:
    """Return the Grafana dashboard as JSON."""
    source = {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    return json.dumps(
        {
            "title": "Ottla",
            "uid": "ottla",
            "schemaVersion": 38,
            "refresh": "30s",
            "time": {"from": "now-1h", "to": "now"},
            "templating": {"list": [source, *(_variable(*each) for each in VARIABLES.items())]},
            "panels": list(_panels()),
        },
        indent=2,
    )


def _variable(name: str, query: str) -> dict[str, Any]:
    several = {"includeAll": True, "multi": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}}
    return {"name": name, "type": "query", "datasource": SOURCE, "query": query, "refresh": 2, "sort": 1, **several}


def _panels() -> Iterator[dict[str, Any]]:
    y = number = 0
    for title, panels in ROWS.items():
        number += 1
        yield {"id": number, "type": "row", "title": title, "gridPos": {"x": 0, "y": y, "w": COLUMNS, "h": 1}}
        width = COLUMNS // len(panels)
        for column, panel in enumerate(panels):
            number += 1
            yield {
                "id": number,
                "type": "timeseries",
                "title": panel.title,
                "datasource": SOURCE,
                "gridPos": {"x": column * width, "y": y + 1, "w": width, "h": HEIGHT},
                "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
                "targets": [{"refId": "A", "expr": panel.query, "legendFormat": panel.legend, "datasource": SOURCE}],
            }
        y += 1 + HEIGHT
