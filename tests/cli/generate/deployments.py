"""Reads deployment files as systemd and Kubernetes do, and runs their nodes on loopback.

Each supervisor's work is done by hand here: it gives a node its volumes (folders), its secret and its environment, runs
the command line of the file, and stops it with the file's signal.
"""

import configparser
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import yaml

from tests.helpers.ports import free_ports

START_S = 90.0


class Planned(NamedTuple):
    """The settings of one node in a file."""

    name: str  # under which the other nodes reach it
    command: list[str]
    environment: dict[str, str]
    paths: dict[str, Path]  # by the path that the node sees
    check: str  # path of the request that tests whether the node can be used
    stop: signal.Signals
    stop_s: float


def seconds(text: str) -> float:
    return float(text.removesuffix("s"))


def of_systemd(directory: Path, secret: Path) -> Iterator[Planned]:
    """Return the nodes whose files are in this directory."""
    for machine in sorted(each for each in directory.iterdir() if each.is_dir()):
        unit = configparser.ConfigParser(interpolation=None, strict=False)
        unit.optionxform = str  # type: ignore[assignment,method-assign]
        unit.read(machine / "ottla.service")
        service = unit["Service"]
        name, _, source = re.findall("LoadCredential=(.*)", (machine / "ottla.service").read_text())[0].partition(":")
        assert source == "/etc/ottla/cluster.key"
        assert service["KillMode"] == "mixed"
        yield Planned(
            name=machine.name,
            command=shlex.split(service["ExecStart"].replace("${CREDENTIALS_DIRECTORY}", "/credentials")),
            environment={},
            paths={
                f"/credentials/{name}": secret,
                "/run/credentials/ottla.service/admin.password": secret.with_name("admin.password"),
                f"/var/lib/{service['StateDirectory']}": machine / "state",
                "/etc/ottla/ottla.toml": machine / "ottla.toml",
            },
            check="/health/settled",
            stop=signal.Signals[service["KillSignal"]],
            stop_s=seconds(service["TimeoutStopSec"]),
        )


def of_kubernetes(text: str, directory: Path, secret: Path) -> Iterator[Planned]:
    """Return the pods of a manifest. ``directory`` has their volumes."""
    documents = {(each["kind"], each["metadata"]["name"]): each["spec"] for each in yaml.safe_load_all(text)}
    (pods,) = (spec for (kind, _), spec in documents.items() if kind == "StatefulSet")
    labels, spec = pods["template"]["metadata"]["labels"], pods["template"]["spec"]
    names = documents["Service", pods["serviceName"]]
    assert names["publishNotReadyAddresses"] is True
    assert pods["podManagementPolicy"] == "Parallel"
    for service in (spec for (kind, _), spec in documents.items() if kind == "Service"):
        assert service["selector"] == labels
    (container,) = spec["containers"]
    mounts = {each["name"]: each["mountPath"] for each in container["volumeMounts"]}
    for number in range(pods["replicas"]):
        fields = {"metadata.name": f"ottla-{number}", "metadata.namespace": "default"}
        environment = {each["name"]: fields[each["valueFrom"]["fieldRef"]["fieldPath"]] for each in container["env"]}
        command = [re.sub(r"\$\((\w+)\)", r"{\1}", word).format(**environment) for word in container["command"]]
        if spec.get("enableServiceLinks", True):  # Kubernetes then describes each service to each pod
            environment |= {"OTTLA_PORT": "tcp://10.0.0.1:7080", "OTTLA_SERVICE_HOST": "10.0.0.1"}
        yield Planned(
            name=f"ottla-{number}.{pods['serviceName']}.default.svc",
            command=command,
            environment=environment,
            paths={
                mounts["data"]: directory / f"data-{number}",
                f"{mounts['secret']}/cluster.key": secret,
                f"{mounts['secret']}/admin.password": secret.with_name("admin.password"),
            },
            check=container["readinessProbe"]["httpGet"]["path"],
            stop=signal.SIGTERM,  # always, unless the image names another one
            stop_s=pods["template"]["spec"]["terminationGracePeriodSeconds"],
        )


class Running:
    """One node, run as its file says. ``names`` maps the addresses in the file to those here."""

    def __init__(self, planned: Planned, address: str, kafka: str, names: Mapping[str, str]) -> None:
        self.planned, self.address = planned, address
        places = {**names, **{theirs: str(ours) for theirs, ours in planned.paths.items()}}
        known = "|".join(map(re.escape, sorted(places, key=len, reverse=True)))

        def here(text: str) -> str:
            return re.sub(rf"(?<![\w.-])({known})(?![\w.-])", lambda found: places[found[0]], text)

        for path in planned.paths.values():
            if path.suffix == ".toml":
                path.write_text(here(path.read_text()))
        program, *arguments = planned.command
        assert Path(program).name == "ottla"
        self._command = [sys.executable, "-m", "ottla.cli.main", *map(here, arguments)]
        self._environment = {name: here(value) for name, value in planned.environment.items()}
        self._environment |= {"OTTLA_HTTP": address, "OTTLA_KAFKA": kafka}
        self._log = next(iter(planned.paths.values())).parent / f"{planned.name}.log"
        self.start()

    def start(self) -> None:
        """Start the process."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def until_usable(self) -> None:
        """Wait until the file's own check succeeds."""
        deadline = time.monotonic() + START_S
        while not self._is_usable():
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise AssertionError(self._log.read_text()[-4000:])
            time.sleep(0.1)

    def _is_usable(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.address}{self.planned.check}", timeout=5) as response:
                return bool(response.status == 200)
        except urllib.error.HTTPError as refusal:
            refusal.close()
            return False
        except OSError:
            return False

    def ask_to_stop(self) -> None:
        """Send the signal that the file names."""
        self._process.send_signal(self.planned.stop)

    def stopped(self) -> int:
        """Wait as long as the file allows. Returns the exit code."""
        return self._process.wait(self.planned.stop_s)

    def kill(self) -> None:
        """End the process as ``kill -9`` does."""
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()


class Machines:
    """Machines whose names and port 7080 lead to a port of 127.0.0.1. As a context manager, it ends all nodes."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self.nodes: dict[str, Running] = {}

    def run(self, planned: list[Planned]) -> list[Running]:
        """Run these nodes, all at the same time, and wait until they can be used."""
        ports = free_ports(2 * len(planned))
        addresses = [f"127.0.0.1:{port}" for port in ports]
        for each, address in zip(planned, addresses, strict=False):
            self.names |= {f"{each.name}:7080": address, each.name: "127.0.0.1"}
        for each, address, kafka in zip(planned, addresses, addresses[len(planned) :], strict=False):
            self.nodes[each.name] = Running(each, address, kafka, self.names)
        started = [self.nodes[each.name] for each in planned]
        for node in started:
            node.until_usable()
        return started

    def __enter__(self) -> "Machines":
        return self

    def __exit__(self, *error: object) -> None:
        for node in self.nodes.values():
            node.kill()
