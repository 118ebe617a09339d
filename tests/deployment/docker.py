"""A stand-in for the commands of Docker and Compose that the guide uses. It runs in the namespaces of a ``Host``.

It follows these rules of Docker:

- A container gets a new address at each start. Only containers resolve the names of services.
- A published port is translated, and its clients come from the bridge's address.
- A bind mount keeps its owner and mode. A new volume gets those of the image's directory, and one in use stays.
- ``up`` first runs the dependencies, and recreates all containers whose configuration has changed at once.
- After a reboot, which is the command ``reboot`` here, only ``always`` and ``unless-stopped`` start a container.

It does not restart a node that crashes, so that the test fails. All tags name the image that the test has built.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

from tests.helpers.polling import wait_until

from .isolation import WAIT_S, Mount, connect, in_network, in_root, is_running, shell, spawn, terminate

Service = dict[str, Any]


def read_services() -> dict[str, Service]:
    variables = dict(line.split("=") for line in Path(".env").read_text().split()) if Path(".env").exists() else {}
    text = re.sub(
        r"\$(?:\$|\{(\w+):-(.*?)\}|(\w+))",
        lambda match: "$" if match[0] == "$$" else variables.get(match[1] or match[3], match[2] or ""),
        Path("compose.yaml").read_text(),
    )
    document = yaml.safe_load(text)
    for service in document["services"].values():
        assert all(mount[0] == "." or mount.split(":")[0] in document["volumes"] for mount in service["volumes"])
        service["volumes"] = [
            mount if mount[0] == "." else f"{Path.cwd().name}_{mount}" for mount in service["volumes"]
        ]
    return document["services"]


class Engine:
    def __init__(self, directory: Path) -> None:
        self.directory, self.file = directory, directory / "engine.json"
        self.image = json.loads((directory / "image.json").read_text())
        self.services, self.pids, self.tags = json.loads(self.file.read_text()) if self.file.exists() else ({}, {}, [])

    def save(self) -> None:
        self.file.write_text(json.dumps([self.services, self.pids, self.tags]))

    def mount(self, text: str) -> Mount:
        source, target, options = f"{text}:".split(":")[:3]
        path = Path(source).resolve() if source[0] == "." else self.directory / "volumes" / source
        if not path.exists():
            path.mkdir(parents=True)
            if (original := self.directory / "root" / target[1:]).exists():
                os.chown(path, original.stat().st_uid, original.stat().st_gid)
                shutil.copymode(original, path)
        return path, target, "ro" if "ro" in options.split(",") else "rw"

    def inside(self, name: str, command: list[str]) -> list[str]:
        service = self.services[name]
        variables = [f"{key}={value}" for key, value in (self.image["ENV"] | service.get("environment", {})).items()]
        mounts = [self.mount(f"tmpfs-{name}:{target}") for target in service.get("tmpfs", ())]
        mounts += [*self.image["mounts"], *map(self.mount, service["volumes"])]
        command = ["/usr/bin/env", "-i", "-C", self.image["WORKDIR"], *variables, *command]
        user, mode = service.get("user", self.image["USER"]), "ro" if service.get("read_only") else "rw"
        return in_network(name, in_root(self.directory / "root", command, mounts, user, mode))

    def create(self, name: str, service: Service) -> list[str]:
        """Set up a container's network, and return its command line."""
        if "build" in service:
            self.tags.append(service["image"])
        assert service["image"] in self.tags, f"No such image: {service['image']}"
        self.services[name], address = service, connect(name)
        for host, port, target in (text.split(":") for text in service.get("ports", ())):
            shell(f"nft create element ip host published '{{ {host} . {port} : {address} . {target} }}'")
        return self.inside(name, [*service.get("entrypoint", ()), *service.get("command", self.image["CMD"])])

    def start(self, name: str, service: Service) -> None:
        self.pids[name] = spawn(self.create(name, service), self.directory / f"{name}.log")

    def stop(self, name: str) -> None:
        if name in self.pids:
            terminate(self.pids.pop(name), self.services[name].get("stop_signal", "SIGTERM"))
            for host, port, _ in (text.split(":") for text in self.services[name].get("ports", ())):
                shell(f"nft delete element ip host published '{{ {host} . {port} }}'")

    def is_healthy(self, name: str) -> bool:
        assert is_running(self.pids[name]), f"container {name} exited"
        check = self.inside(name, self.services[name]["healthcheck"]["test"][1:])
        return subprocess.run(check, capture_output=True).returncode == 0

    def up(self, words: list[str]) -> None:
        services = read_services()
        names = [word for word in words if word not in ("-d", "--wait", "--force-recreate")] or list(services)
        jobs = {job: rule for name in names for job, rule in services[name].get("depends_on", {}).items()}
        for job, rule in jobs.items():
            assert rule == {"condition": "service_completed_successfully"}
            subprocess.run(self.create(job, services[job]), check=True)
        self.converge({name: services[name] for name in names if name not in jobs}, words)

    def converge(self, services: dict[str, Service], flags: list[str]) -> None:
        for name, service in services.items():
            if "--force-recreate" in flags or self.services.get(name) != service:
                self.stop(name)
        for name in sorted(services.keys() - self.pids.keys()):
            self.start(name, services[name])
        for name in services if "--wait" in flags else ():
            wait_until(lambda name=name: self.is_healthy(name), f"the health of {name}", interval_s=3, timeout_s=WAIT_S)

    def run(self, words: list[str]) -> None:
        parser = argparse.ArgumentParser()
        parser.add_argument("--name")
        parser.add_argument("--read-only", action="store_true")
        parser.add_argument("-v", dest="volumes", action="append")
        parser.add_argument("-p", dest="ports", action="append", default=[])
        parser.add_argument("-e", dest="variables", action="append", default=[])
        parser.add_argument("image")
        service = vars(parser.parse_args(words))
        service["environment"] = dict(pair.split("=", 1) for pair in service.pop("variables"))
        self.start(service["name"], service)

    def reboot(self) -> None:
        running = list(self.pids)
        for name in running:
            self.stop(name)
        for name in running:
            if self.services[name].get("restart") in ("always", "unless-stopped"):
                self.start(name, self.services[name])

    def execute(self, arguments: list[str]) -> None:
        match arguments:
            case ["build", "-t", tag, "."]:
                self.tags.append(tag)
            case ["run", "-d", *words]:
                self.run(words)
            case ["stop", name]:
                self.stop(name)
            case ["exec", name, *command] | ["compose", "exec", name, *command]:
                assert is_running(self.pids[name])
                sys.exit(subprocess.call(self.inside(name, command)))
            case ["compose", "up", *words]:
                self.up(words)
            case ["compose", "rm", "--stop", "--force", name] if name in read_services():
                self.stop(name)
                del self.services[name]
            case ["volume", "rm", name]:
                assert f'"{name}:' not in json.dumps(self.services), "volume is in use"
                shutil.rmtree(self.directory / "volumes" / name)
            case ["reboot"]:
                self.reboot()
            case _:
                sys.exit(f"unknown command: {arguments}")


if __name__ == "__main__":
    engine = Engine(Path(os.environ["STATE"]))
    engine.execute(sys.argv[1:])
    engine.save()
