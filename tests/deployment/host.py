"""A host with its own network, mounts and processes, on which tests type the commands of a guide."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE, STDOUT

from tests.chaos.proc.sandbox import WALLS

from .isolation import CLONE, SUBNET, write_script

SETUP = f"""
mount -t tmpfs tmpfs /run
echo 127.0.0.1 localhost | tee $STATE/hosts > $STATE/own-hosts
mount --bind $STATE/hosts /etc/hosts
ip link set lo up
ip link add name bridge0 address 02:00:00:00:00:01 type bridge
ip address add {SUBNET}.1/24 dev bridge0
ip link set bridge0 up
echo 1 > /proc/sys/net/ipv4/conf/bridge0/route_localnet
nft 'table ip host {{
    map published {{ type ipv4_addr . inet_service : ipv4_addr . inet_service; }}
    chain output {{ type nat hook output priority -100; dnat ip to ip daddr . tcp dport map @published; }}
    chain source {{ type nat hook postrouting priority 100; ip saddr 127.0.0.1 oifname bridge0 snat to {SUBNET}.1; }}
}}'
echo ready
read -r _
"""
WITHOUT_NAMES = """unshare --mount sh -ec 'mount --bind $STATE/own-hosts /etc/hosts; exec "$@"' sh"""
"""Runs a program that cannot resolve the names of containers."""


def blocks(page: str, language: str = "sh") -> dict[str, list[str]]:
    """Return the code blocks of a guide by the title of their section."""
    sections = {}
    for section in (CLONE / "docs/guides" / page).read_text().split("\n## "):
        fenced = re.findall(r"(?ms)^```(\w*)[^\n]*\n(.*?)^```$", section)
        if texts := [text for name, text in fenced if name == language]:
            sections[section.partition("\n")[0]] = texts
    return sections


class Host:
    """All its processes end with ``close``."""

    def __init__(self, state: Path) -> None:
        self.state, self.directory = state, state / "ottla"
        self.directory.mkdir()
        self._definitions = ""  # the variables and functions of the shell
        for program in ("docker", "machine", "load"):
            write_script(state / "bin" / program, f'exec {sys.executable} -Pm tests.deployment.{program} "$@"')
        write_script(state / "bin/ottla", f'exec {WITHOUT_NAMES} {sys.prefix}/bin/ottla "$@"')
        self._environment = {
            "PATH": f"{state}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "PYTHONPATH": f"{CLONE}:{os.environ.get('PYTHONPATH', CLONE)}",
            "HOME": str(state),
            "STATE": str(state),
        }
        self._init = subprocess.Popen([*WALLS, "bash", "-ec", SETUP], env=self._environment, stdin=PIPE, stdout=PIPE)
        assert self._init.stdout.readline() == b"ready\n"

    def close(self) -> None:
        self._init.communicate()

    def _command(self, script: str) -> list[str]:
        enter = ["nsenter", "-t", str(self._init.pid), "-n", "-m", f"--pid=/proc/{self._init.pid}/ns/pid_for_children"]
        return [*enter, "env", "-C", str(self.directory), "bash", "-ec", self._definitions + script]

    def type(self, script: str, code: int = 0) -> str:
        """Run commands, and answer a question with yes. Returns their output."""
        print(script, flush=True)
        command = self._command(script.replace("|| break", "|| exit"))
        done = subprocess.run(
            command, env=self._environment, input="y\n", stdout=PIPE, stderr=STDOUT, text=True, timeout=600
        )
        assert done.returncode == code, f"{script}\n{done.stdout[-4000:]}\nThe logs are in {self.state}."
        self._definitions += "".join(re.findall(r"(?m)^(?:export |\w+\(\) ).*\n", script))
        return done.stdout

    @contextmanager
    def load(self, node: str | None = None) -> Iterator[None]:
        """Write to a node or the published ports during the block. No write may fail, be lost or be repeated."""
        command = self._command(f"load {node}" if node else f"{WITHOUT_NAMES} load 127.0.0.1")
        with subprocess.Popen(command, env=self._environment, stdin=PIPE, stdout=PIPE, text=True) as writer:
            assert writer.stdout.readline() == "writing\n"
            yield
            print(writer.communicate()[0])
        assert writer.returncode == 0

    def check_records(self, node: str | None = None) -> None:
        with self.load(node):
            pass
