"""A dashboard for Grafana, made of the metrics of `/metrics` and `/metrics/kafka`."""

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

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
        Panel("Nodes that run", 'sum(up{job="ottla"})', "nodes"),
        Panel("Partitions without a leader", "max(ottla_partitions_leaderless)", "partitions"),
        Panel("Partitions with replicas out of sync", "sum(ottla_partitions_under_replicated)", "partitions"),
        Panel(
            "Slowest produce requests (p99)",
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
            "Slowest syncs (p99)",
            f"histogram_quantile(0.99, rate(ottla_fsync_seconds_bucket{{{OF_NODES}}}[$__rate_interval]))",
            "{{instance}} {{log}}",
            "s",
        ),
    ),
    "Nodes": (
        Panel("Processor", f"rate(process_cpu_seconds_total{{{OF_NODES}}}[$__rate_interval])", unit="percentunit"),
        Panel("Memory", f"process_resident_memory_bytes{{{OF_NODES}}}", unit="bytes"),
        Panel("Room on the fullest disk", f"ottla_disk_room_bytes{{{OF_NODES}}}", unit="bytes"),
        Panel("Partitions led", f"ottla_partitions_led{{{OF_NODES}}}"),
    ),
    "Topics": (
        Panel("Written", _traffic("bytesin"), "{{topic}}", "Bps"),
        Panel("Read", _traffic("bytesout"), "{{topic}}", "Bps"),
        Panel("Records written", _traffic("messagesin"), "{{topic}}", "wps"),
        Panel("Size, all replicas", f"sum(kafka_log_log_size{{{OF_TOPICS}}}) by (topic)", "{{topic}}", "bytes"),
    ),
    "Consumer groups": (
        Panel(
            "Lag",
            f"sum(kafka_consumergroup_lag{{{OF_GROUPS}}}) by (consumergroup, topic)",
            "{{consumergroup}} {{topic}}",
        ),
        Panel(
            "Records read",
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
    """Return the dashboard as JSON."""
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
        for panel, place in zip(panels, _places(len(panels), y + 1), strict=True):
            number += 1
            yield {
                "id": number,
                "type": "timeseries",
                "title": panel.title,
                "datasource": SOURCE,
                "gridPos": place,
                "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
                "targets": [{"refId": "A", "expr": panel.query, "legendFormat": panel.legend, "datasource": SOURCE}],
            }
        y += 1 + HEIGHT


def _places(count: int, y: int) -> Iterable[dict[str, int]]:
    width = COLUMNS // count
    return ({"x": column * width, "y": y, "w": width, "h": HEIGHT} for column in range(count))
