"""The files of `ottla generate systemd`, `compose` and `k8s` make working clusters."""

import configparser
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

import ottla.client.sync as ottla
from ottla.cli.generate.compose import compose_file
from ottla.cli.generate.systemd import UNIT, settings_of
from ottla.cli.main import run
from ottla.client.testing import cluster

from .deployments import Machines, Planned, of_kubernetes, of_systemd, seconds

pytestmark = pytest.mark.slow

FAILING_START_S = 4.0
"""The time that a slow machine may need to read the settings and refuse them."""
MACHINES = "first.example,second.example,third.example"


def planned(kind: str, directory: Path, capsys: pytest.CaptureFixture[str]) -> list[Planned]:
    secret = directory / "cluster.key"
    secret.write_text("secret-of-three-nodes-0123456789")
    secret.chmod(0o600)
    (directory / "admin.password").write_text("first-password\n")
    if kind == "systemd":
        assert run(["generate", "systemd", "--nodes", MACHINES, "--to", str(directory / "deploy")]) == 0
        return [*of_systemd(directory / "deploy", secret)]
    assert run(["generate", kind]) == 0
    return [*of_kubernetes(capsys.readouterr().out, directory, secret)]


@pytest.mark.nightly
@pytest.mark.processes
@pytest.mark.parametrize("kind", ["systemd", "k8s"])
def test_the_nodes_form_a_cluster_store_records_and_stop(
    kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Machines() as machines:
        nodes = machines.run(planned(kind, tmp_path, capsys))
        assert len(nodes) == 3
        with ottla.connect([node.address for node in nodes], user="admin", password="first-password") as client:
            assert client.admin.security_mode() == "on"
            client.admin.create_topic("orders", 1, 3)
            with client.producer() as producer:
                producer.send("orders", b"tea")
            with client.consumer("orders", start="earliest") as consumer:
                assert [record.value for record in consumer.read_to_end()] == [b"tea"]
        for node in nodes:
            node.ask_to_stop()
        assert [node.stopped() for node in nodes] == [0, 0, 0]


def test_new_machines_join_a_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["generate", "systemd", "--nodes", "a"]) == 0
    assert "\njoin" not in capsys.readouterr().out
    assert run(["generate", "systemd", "--nodes", "b,c", "--join", "a"]) == 0
    printed = capsys.readouterr().out
    assert printed.count('\njoin = "a:7080,b:7080,c:7080"\n') == 2
    assert "admin.password.file" not in printed, "the cluster may run a release without the setting"


def test_prometheus_logs_in_to_a_secured_cluster(tmp_path: Path) -> None:
    words = ["generate", "prometheus", "--nodes", "a", "--to", str(tmp_path), "--ca", "ca.pem"]
    assert run(words) == 2
    assert run([*words, "--token-file", "token"]) == 0
    jobs = yaml.safe_load((tmp_path / "prometheus.yml").read_text())["scrape_configs"]
    logins = [(job["scheme"], job["tls_config"], job["authorization"]) for job in jobs]
    assert logins == [("https", {"ca_file": "ca.pem"}, {"credentials_file": "token"})] * 2


def test_a_node_with_wrong_settings_is_not_started_for_ever(tmp_path: Path) -> None:
    unit = configparser.ConfigParser(interpolation=None, strict=False)
    unit.read_string(UNIT)
    pause_s = seconds(unit["Service"]["RestartSec"])
    starts, limit_s = unit.getint("Unit", "StartLimitBurst"), unit.getfloat("Unit", "StartLimitIntervalSec")
    assert starts * (pause_s + FAILING_START_S) <= limit_s, "systemd counts no start that is older than the interval"
    settings = tmp_path / "ottla.toml"
    settings.write_text("advertize = 'a'\n")
    assert run(["start", "--config", str(settings), "--data", str(tmp_path / "data")]) != 0


def test_further_nodes_do_not_change_the_running_services() -> None:
    three, five = (yaml.safe_load(compose_file(tuple(names)))["services"] for names in ("abc", "abcde"))
    assert three == {name: five[name] for name in three}


def test_a_node_cannot_have_the_name_of_another_service() -> None:
    assert run(["generate", "compose", "--nodes", "a,copy-secrets"]) == 2


@pytest.mark.parametrize("name", ["secret.file.previous", '"secret.file.previous"'])
def test_a_second_secret_can_be_added_to_the_settings(name: str, tmp_path: Path) -> None:
    (tmp_path / "ottla.toml").write_text(f'{settings_of(("a",), None)["a"]}{name} = "new.key"')
    assert run(["config", "lint", str(tmp_path / "ottla.toml")]) == 0


def test_files_that_exist_are_kept(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["generate", "systemd", "--nodes", "a,b", "--to", str(tmp_path)]
    (tmp_path / "b").mkdir()
    assert run(words) == 1
    assert f"{tmp_path / 'b'} exists already" in capsys.readouterr().err
    assert not (tmp_path / "a").exists()


@pytest.mark.parametrize(
    ("nodes", "said"),
    [
        ("a,b:7080", "'b:7080' is not a valid machine name"),
        ("a,,b", "'' is not a valid machine name"),
        ("a,A", "twice"),
        ("0", "not 1 to 7 nodes"),
        ("8", "not 1 to 7 nodes"),
        ('a"\ninsecure = true', "is not a valid machine name"),
    ],
)
@pytest.mark.parametrize("kind", ["systemd", "compose", "k8s"])
def test_wrong_names_are_refused(kind: str, nodes: str, said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["generate", kind, "--nodes", nodes]) == 2
    captured = capsys.readouterr()
    assert said in captured.err
    assert captured.out == ""


@pytest.mark.parametrize("name", ["no", "1e3", "10.0.0.1"])
def test_names_that_yaml_could_take_for_something_else_stay_names(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["generate", "compose", "--nodes", f"{name},b"]) == 0
    assert yaml.safe_load(capsys.readouterr().out)["services"][name]["environment"]["OTTLA_ADVERTISE"] == name


def test_the_settings_for_systemd_pass_lint(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["generate", "systemd", "--nodes", "a,b,c", "--to", str(tmp_path)]) == 0
    file = tmp_path / "a" / "ottla.toml"
    lint = ["config", "lint", str(file)]
    assert run(lint) == 0
    file.write_text(re.sub(r".*(secret|password)\.file.*\n", "", file.read_text()))  # as 0.1.0 wrote it
    assert run(lint) == 1
    assert "OTTLA-INSECURE" in capsys.readouterr().err
    assert run([*lint, "--secret-file", "cluster.key"]) == run([*lint, "--insecure"]) == 0


def test_the_health_check_of_compose_ignores_proxies() -> None:
    program = yaml.safe_load(compose_file(("a",)))["services"]["a"]["healthcheck"]["test"][-1]
    with cluster() as servers:
        program = program.replace("127.0.0.1:7080/health/settled", f"{next(iter(servers))}/health/live")
        subprocess.run([sys.executable, "-c", program], env={"http_proxy": "unusable:/"}, check=True)
