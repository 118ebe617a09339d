"""docs/guides/service.md: its files are the generated ones, and its commands work in their order."""

import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from ottla.cli.generate.systemd import UNIT, settings_of

from .deployments import Machines, of_systemd

PAGE = (Path(__file__).parents[3] / "docs/guides/service.md").read_text()
WAITING_S = 90.0
FOR_MACHINES = ("sudo ", "scp ")
"""The beginnings of commands that install something. The test does their work by itself."""
START, RESTART, VOTERS = "sudo systemctl enable --now ottla", "sudo systemctl restart ottla", "ottla quorum ls"


def blocks(language: str) -> list[str]:
    found = re.findall(r"^```(\w*)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    return [text for name, text in found if name == language]


def test_the_page_shows_the_generated_files() -> None:
    assert blocks("toml") == [settings_of(("a", "b", "c"), None)["a"]]
    assert blocks("ini") == [UNIT]


class Shell:
    """The terminal of a person on machine ``a``."""

    def __init__(self, directory: Path, machines: Machines) -> None:
        self._directory, self._machines = directory, machines
        program = directory / "bin" / "ottla"
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -m ottla.cli.main "$@"\n')
        program.chmod(0o755)
        self._environment = {"PATH": f"{program.parent}:/usr/bin:/bin", "HOME": str(directory)}

    def type(self, line: str) -> str:
        """Run a line, and answer a question with yes. Returns what it prints."""
        line = re.sub(r"\b([abc]:7080)\b", lambda found: self._machines.names[found[1]], line)
        if line.startswith("export "):
            name, _, value = line.removeprefix("export ").partition("=")
            self._environment[name] = value
            return ""
        if "a" in self._machines.nodes:
            self._environment.setdefault("OTTLA_SERVERS", self._machines.nodes["a"].address)
        done = subprocess.run(
            ["bash", "-c", line],
            env=self._environment,
            cwd=self._directory,
            input="y\n",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAITING_S,
        )
        assert done.returncode == 0, f"{line}\n{done.stdout}"
        return done.stdout


@pytest.mark.slow
@pytest.mark.processes
def test_the_commands_of_the_page_work(tmp_path: Path) -> None:
    lines = [line.partition("  #")[0].rstrip() for block in blocks("") for line in block.splitlines()]
    with Machines() as machines:
        shell = Shell(tmp_path, machines)
        printed: dict[str, str] = {}
        for line in lines:
            if line == START:
                for planned in of_systemd(tmp_path / "deploy", tmp_path / "cluster.key"):
                    if planned.name not in machines.nodes:
                        machines.run([planned])
            elif line == RESTART and "ottla node ls" not in printed:
                lost = machines.nodes["b"]
                lost.kill()
                shutil.rmtree(lost.planned.paths["/var/lib/ottla"])
                lost.start()
                lost.until_usable()
            elif line == RESTART:
                updated = machines.nodes["b"]
                updated.ask_to_stop()
                assert updated.stopped() == 0
                updated.start()
            elif not line.startswith(FOR_MACHINES):
                printed[line] = shell.type(line)
            deadline = time.monotonic() + WAITING_S
            while line == VOTERS and "3 voters, 1 may fail" not in printed[line]:
                assert time.monotonic() < deadline, printed[line]
                printed[line] = shell.type(line)
    assert printed["ottla consume orders"].startswith("tea\n")
    assert "n2 is removed from the cluster" in printed["ottla node decommission 2 --watch"]
