"""The alerts use existing metrics, and each has a remedy in the manual."""

import re
import urllib.request
from pathlib import Path
from typing import Any

import yaml

import ottla.client.sync as ottla
from ottla.broker import diagnosis
from ottla.cli.generate.alerts import PRESENTED, rules_file
from ottla.client.testing import cluster
from ottla.connect.metrics import task_metrics

PAGE = (Path(__file__).parents[3] / "docs/reference/monitoring.md").read_text()
FUNCTIONS = {
    "and",
    "by",
    "changes",
    "count",
    "deriv",
    "histogram_quantile",
    "increase",
    "max",
    "max_over_time",
    "min",
    "or",
    "predict_linear",
    "rate",
    "topk",
}
FROM_PROMETHEUS = {"up", "sum", "le", "id", "version", "user", "token", "obstacle", "reason", "mirror", "cause"}
FROM_PROMETHEUS |= {"consumergroup", "topic", "on", "instance", "group_left", "cluster_id", "cluster_name"}
FROM_PROMETHEUS |= {"code", "severity", "subject"}


def rules() -> list[dict[str, Any]]:
    (group,) = yaml.safe_load(rules_file())["groups"]
    return list(group["rules"])


def metrics_in(expression: str) -> set[str]:
    plain = re.sub(r"\{[^}]*\}|\[[^]]*\]", "", expression)
    return set(re.findall(r"\b[a-z][a-z_]*\b", plain)) - FUNCTIONS - FROM_PROMETHEUS


def test_each_alert_has_a_remedy() -> None:
    assert [rule["alert"] for rule in rules()] == re.findall(r"^\| `(Ottla\w+)` \| ", PAGE, re.MULTILINE)


def test_an_alert_about_a_group_fires_once_although_two_pages_have_its_series() -> None:
    for rule in rules():
        if any(name.startswith(("kafka_consumergroup_", "ottla_group_lag")) for name in metrics_in(rule["expr"])):
            assert rule["expr"].startswith("max by (cluster_id, cluster_name, consumergroup, topic)"), rule["alert"]


def test_every_aggregation_keeps_the_cluster() -> None:
    for rule in rules():
        for labels in re.findall(r"\b(?:sum|min|max|count)\b( by \([^)]*\))?", rule["expr"]):
            assert "cluster_id" in labels, rule["alert"]


def test_the_alerts_present_codes_that_the_diagnosis_has() -> None:
    source = "".join(path.read_text() for path in Path(diagnosis.__file__).parent.glob("*.py"))
    for each in PRESENTED:
        assert all(f'"{name}"' in source for name in filter(None, f"{each.code}|{each.reason}".split("|"))), each


def test_nodes_and_workers_have_the_metrics_of_all_rules(tmp_path: Path) -> None:
    with cluster(remote_storage_url=str(tmp_path)) as servers:
        with ottla.connect(servers.servers) as client, client.producer() as producer:
            producer.send("orders", b"tea")
        with urllib.request.urlopen(f"http://{servers.servers[0]}/metrics", timeout=30) as response:
            page = response.read().decode()
    known = set(re.findall(r"^# TYPE (\w+) ", page, re.MULTILINE)) | set(re.findall(r"^(\w+)[{ ]", page, re.MULTILINE))
    known |= {each.name for each in task_metrics({})}
    for rule in rules():
        assert (used := metrics_in(rule["expr"])) or "up{" in rule["expr"]
        assert used <= known, rule["alert"]
    assert 'ottla_request_seconds_bucket{api="produce"' in page
