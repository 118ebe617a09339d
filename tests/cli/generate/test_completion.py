"""The scripts of `ottla generate completion`, in the real shells."""

import os
import re
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TIMEOUT_S = 120.0
START = {
    "bash": ("bash", "--norc", "--noprofile", "-i"),
    "zsh": ("zsh", "-f", "-i"),
    "fish": ("fish", "--no-config", "-i"),
}
PROGRAM = f"""#!/bin/sh
[ -n "$_OTTLA_COMPLETE" ] && exec {sys.executable} -m ottla.cli.main
echo "<$*>"
"""
"""Answers the shell's questions as `ottla` does, and otherwise shows the words that the shell passes."""
INSTALLED = [
    pytest.param(
        shell,
        marks=[
            pytest.mark.skipif(shutil.which(shell) is None, reason=f"{shell} is not installed"),
            *([] if shell == "bash" else [pytest.mark.real_system]),
        ],
    )
    for shell in START
]


def printed(shell: str) -> str:
    command = [sys.executable, "-m", "ottla.cli.main", "generate", "completion", shell]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


class Terminal:
    """An interactive shell that has read its script."""

    def __init__(self, shell: str, directory: Path) -> None:
        script = directory / "script"
        script.write_text(printed(shell))
        (directory / "some-file").touch()
        (programs := directory / "bin").mkdir()
        (programs / "ottla").write_text(PROGRAM)
        (programs / "ottla").chmod(0o755)
        path = f"{programs}{os.pathsep}{os.environ['PATH']}"
        self._terminal, line = os.openpty()
        self._shell = subprocess.Popen(  # pty.fork is unsafe in a process with threads
            ["setsid", "--ctty", *START[shell]],
            cwd=directory,
            env={"PATH": path, "HOME": str(directory), "TERM": "xterm"},
            stdin=line,
            stdout=line,
            stderr=line,
        )
        os.close(line)
        self.type(f"source {script}; echo rea''dy\r")
        self.read_until("ready")

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def read_until(self, expected: str) -> None:
        """Read up to a regular expression."""
        seen, deadline_s = "", time.monotonic() + TIMEOUT_S
        while not re.search(expected, seen):
            readable, _, _ = select.select([self._terminal], [], [], max(0.0, deadline_s - time.monotonic()))
            assert readable, f"no {expected!r} in {seen!r}"
            seen += os.read(self._terminal, 65_536).decode(errors="replace")

    def close(self) -> None:
        os.close(self._terminal)
        self._shell.wait()


@pytest.fixture(scope="module", params=INSTALLED)
def terminal(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    made = Terminal(request.param, tmp_path_factory.mktemp("home"))
    yield made
    made.close()


@pytest.mark.parametrize(
    ("typed", "passed"),
    [
        ("ottla stat\t", "status"),
        ("ottla topic create --repl\t", "topic create --replication"),
        ("ottla status -o js\t", "status -o json"),
        ("ottla dev --data stop wi\t", "dev --data stop wipe"),
        ("ottla bench produce --acks al\t", "bench produce --acks all"),
        ("ottla log dump some\t", "log dump some-file"),
        ("ottla start --secret-file some\t", "start --secret-file some-file"),
    ],
)
def test_tab_completes(terminal: Terminal, typed: str, passed: str) -> None:
    terminal.type(f"{typed}\r")
    terminal.read_until(f"<{passed.replace(' ', '[ =]')}")  # zsh puts = between an option and its value


def test_the_script_can_be_sourced_from_the_command() -> None:
    program = f"source <({sys.executable} -m ottla.cli.main generate completion bash); complete -p ottla"
    done = subprocess.run(["bash", "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "complete -o default -F _ottla_completion ottla\n"
