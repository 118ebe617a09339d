"""The scrape configuration for Prometheus (docs/guides/alerts.md), and a Grafana dashboard."""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ottla.client.errors import OttlaError
from ottla.common.messages import eprint

from .alerts import rules_file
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
    return {CONFIG_FILE: config, RULES_FILE: rules_file()}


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
