"""`ottla generate prometheus` and `grafana`: files that Prometheus accepts, and figures that exist."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from ottla.broker.metrics.kafka_names import FAMILIES
from ottla.cli.generate.alerts import rules_file
from ottla.cli.generate.monitoring import dashboard, files
from ottla.cli.main import run

pytestmark = pytest.mark.slow


def test_each_node_is_read() -> None:
    config = yaml.safe_load(files(["a", "b"])["prometheus.yml"])
    assert [job["static_configs"][0]["targets"] for job in config["scrape_configs"]] == [["a:7080", "b:7080"]] * 2


def test_each_process_of_a_machine_is_read(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    command = ["generate", "prometheus", "--nodes", "a,b", "--processes", "2"]
    assert run([*command, "--to", str(tmp_path)]) == 0
    written = (tmp_path / "prometheus.yml").read_text()
    targets = [job["static_configs"][0]["targets"] for job in yaml.safe_load(written)["scrape_configs"]]
    assert targets == [["a:7080", "a:7081", "b:7080", "b:7081"]] * 2
    assert run(command) == 0
    assert written in capfd.readouterr().out


@pytest.mark.parametrize("processes", ["0", "65"])
def test_a_machine_has_as_many_processes_as_a_node_accepts(processes: str) -> None:
    assert run(["generate", "prometheus", "--nodes", "a", "--processes", processes]) == 2


@pytest.mark.real_system
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_prometheus_accepts_the_files(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["generate", "prometheus", "--nodes", "a,b", "--to", str(tmp_path)]) == 0
    command = ["promtool", "check", "config", "prometheus.yml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert f"{rules_file().count('- alert:')} rules found" in done.stdout
    assert run(["generate", "prometheus", "--nodes", "a,b", "--to", str(tmp_path)]) != 0
    assert "exists already" in capfd.readouterr().err


def test_the_dashboard_queries_metrics_that_exist() -> None:
    board = json.loads(dashboard())
    queries = [target["expr"] for panel in board["panels"] for target in panel.get("targets", ())]
    assert len(queries) == 20
    used = {name for query in queries for name in re.findall(r"\b(kafka_\w+)", query)}
    assert used <= set(FAMILIES)
    places = [(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in board["panels"]]
    assert len(set(places)) == len(places)
