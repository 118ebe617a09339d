"""docs/guides/service.md and three-machines.md: their files are the generated ones, and their commands work."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from ottla.cli.generate.systemd import UNIT, settings_of
from tests.helpers.polling import wait_until

from .host import Host, blocks
from .isolation import WAIT_S

LOGIN = "ottla login 127.0.0.1:7080 --user admin --password-file /state/ottla/secrets/admin.password -y"
METRICS = 'curl -sSf --cacert /state/ottla/ca.pem -u "admin:$(cat admin.password)" https://a:7080/metrics'


def test_the_page_shows_the_generated_files() -> None:
    assert [*blocks("three-machines.md", "toml").values()] == [[settings_of(("a", "b", "c"), None)["a"]]]
    assert [*blocks("three-machines.md", "ini").values()] == [[UNIT]]


def test_a_repeated_exchange_keeps_the_old_secret(tmp_path: Path) -> None:
    exchange = blocks("service.md")["Change the secret"][2].partition("sudo systemctl")[0]
    exchange = exchange.replace("sudo ", "").replace("/etc/ottla/", "")
    script = f"echo old > cluster.key; echo new > new.key\n{exchange * 2}cat cluster.key previous.key"
    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, text=True) == "new\nold\n"


def type_on(host: Host, machines: str, script: str, code: int = 0) -> str:
    return "".join(host.type(f"machine on {name} {shlex.quote(script)}", code) for name in machines)


def grow(host: Host, page: dict[str, list[str]]) -> None:
    install, start = page.pop("One node")
    copy, enable, name_others, add_replicas = page.pop("Two more")
    type_on(host, "bc", "".join(re.findall(r"(?m)^sudo .*\n", install)))
    type_on(host, "a", install + start + copy)
    type_on(host, "bc", start.partition("sudo systemctl")[0].replace("deploy/a/", "") + enable)
    wait_until(
        lambda: "3 voters, 1 may fail" in type_on(host, "a", "ottla quorum ls"),
        "three voters",
        interval_s=3,
        timeout_s=WAIT_S,
    )
    type_on(host, "a", name_others + add_replicas)
    type_on(host, "a", "install -D admin.password /state/ottla/secrets/admin.password")
    log_in(host)


def log_in(host: Host) -> None:
    """Log in on all machines, and on the host, where the load runs."""
    type_on(host, "abc", LOGIN)
    type_on(host, "a", "ottla cert ca > /state/ottla/ca.pem")
    host.type(f"cp -r {host.state}/a/home/.config {host.state}")


def upgrade(host: Host, install: str, switch: str) -> None:
    old = type_on(host, "a", "readlink /opt/ottla").split()[-1]
    new = re.findall(r"/opt/ottla-[\d.]+", switch)[0]
    type_on(host, "abc", install)
    # The link may also change while a node runs. Its first REST request then imports modules.
    type_on(host, "a", f"ln -sfT /nowhere /opt/ottla; {METRICS.replace('metrics', 'v1/cluster')}")
    assert "ottla_installation_replaced 0" in type_on(host, "a", METRICS)
    for release in (new, old):
        type_on(host, "abc", switch.replace(new, release) + f"grep -q {release}/ /proc/$(cat /tmp/ottla.pid)/cmdline")
    assert "ottla_installation_replaced 1" in type_on(host, "a", f"/opt/ottla/bin/pip install .; {METRICS}")
    for command in ("ottla doctor", "ottla upgrade check"):
        assert "files have changed since n1 started" in type_on(host, "b", command, code=1)
    assert (host.state / "a.log").read_text().count("node.installation_replaced") == 1


def change_secret(host: Host, create: str, *rounds: str) -> None:
    type_on(host, "a", f"{create}cp cluster.key leaked.key; ottla secure status --secret-file leaked.key")
    for block in rounds:
        log_in(host)
        with host.load("a"):
            type_on(host, "abc", block)
    for name in "abc":
        command = f"ottla secure status --servers {name}:7080 --secret-file"
        type_on(host, "a", f"{command} cluster.key; ! {command} leaked.key")
        assert type_on(host, name, "ottla cert ca").count("BEGIN CERTIFICATE") == 1


@pytest.mark.nightly
def test_the_commands_of_the_page_work(host: Host) -> None:
    page = blocks("service.md") | blocks("three-machines.md")
    grow(host, page)
    assert "tea\n" in type_on(host, "a", *page.pop("Clients"))
    for title in ("Generate the files", "Alerts", "Backups"):
        type_on(host, "a", "".join(page.pop(title)))
    type_on(host, "a", *blocks("alerts.md")["Set up Prometheus and Grafana"])
    bearer = '-H "Authorization: Bearer $(cat monitoring/prometheus.token)"'
    type_on(host, "a", f"curl -sSf --cacert monitoring/ca.pem {bearer} https://b:7080/metrics")
    with host.load("a"):
        type_on(host, "b", "kill -9 $(cat /tmp/ottla.pid); mv /var/lib/ottla /var/lib/lost")
        assert "n2 is removed from the cluster" in type_on(host, "b", *page.pop("A lost disk"))
        upgrade(host, *page.pop("An upgrade"))
    assert page.keys() == {"Change the secret"}


@pytest.mark.nightly
def test_the_old_secret_is_refused_after_its_change(host: Host) -> None:
    page = blocks("service.md")
    grow(host, page)
    change_secret(host, *page["Change the secret"])
