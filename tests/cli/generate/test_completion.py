"""The scripts of `ottla generate completion`, in the real shells."""

import os
import pty
import re
import select
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

from ottla.cli.app import make_app
from ottla.cli.generate.grammar import CliCommand, read_command

pytestmark = pytest.mark.slow

TIMEOUT_S = 120.0
START = {
    "bash": ("bash", "--norc", "--noprofile", "-i"),
    "zsh": ("zsh", "-f", "-i"),
    "fish": ("fish", "--no-config", "-i"),
}
ECHO = {
    "bash": 'ottla() { echo "<$*>"; }',
    "zsh": 'ottla() { echo "<$*>"; }',
    "fish": 'function ottla; echo "<$argv>"; end',
}
"""Functions that replace the program, so that a test sees the words that the shell passes."""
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
ROOT = read_command(typer.main.get_command(make_app()))


def printed(shell: str) -> str:
    command = [sys.executable, "-m", "ottla.cli.main", "generate", "completion", shell]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


class Terminal:
    """An interactive shell that has read its script."""

    def __init__(self, shell: str, directory: Path) -> None:
        script = directory / "script"
        script.write_text(printed(shell))
        (directory / "some-file").touch()
        pid, self._terminal = pty.fork()
        if pid == 0:
            os.chdir(directory)
            os.execvpe(shell, START[shell], {"PATH": os.environ["PATH"], "HOME": str(directory), "TERM": "xterm"})
        self._pid = pid
        self.type(f"{ECHO[shell]}\rsource {script}; echo rea''dy\r")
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
        os.waitpid(self._pid, 0)


@pytest.fixture(scope="module", params=INSTALLED)
def terminal(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    made = Terminal(request.param, tmp_path_factory.mktemp("home"))
    yield made
    made.close()


@pytest.mark.parametrize(
    ("typed", "passed"),
    [
        ("ottla stat\t", "status"),
        ("ottla topic cre\t", "topic create"),
        ("ottla topic create --repl\t", "topic create --replication"),
        ("ottla status -o js\t", "status -o json"),
        ("ottla status --output=js\t", "status --output=json"),
        ("ottla dev --data stop wi\t", "dev --data stop wipe"),
        ("ottla bench produce --ac\tal\t", "bench produce --acks all"),
        ("ottla group seek g --to sta\t", "group seek g --to start"),
        ("ottla generate completion fi\t", "generate completion fish"),
        ("ottla log dump some\t", "log dump some-file"),
        ("ottla start --secret-file some\t", "start --secret-file some-file"),
    ],
)
def test_tab_completes(terminal: Terminal, typed: str, passed: str) -> None:
    terminal.type(f"{typed}\r")
    terminal.read_until(f"<{passed.replace(' ', '[ =]')}")  # zsh puts = between an option and its value


# --- everything there is, in bash -----------------------------------------------------------------------------------

ASK = """
source %s
ask() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _ottla; printf "%%s\\n" "${COMPREPLY[*]}"; }
"""


def offered(directory: Path, questions: list[tuple[str, ...]]) -> list[list[str]]:
    """Return the words that bash offers in place of the last one of each question."""
    (directory / "script").write_text(printed("bash"))
    program = ASK % (directory / "script") + "\n".join(f"ask {shlex.join(words)}" for words in questions)
    done = subprocess.run(["bash", "-uc", program], capture_output=True, text=True, check=True, cwd=directory)
    assert done.stderr == ""
    return [line.split() for line in done.stdout.splitlines()]


def test_every_command_has_its_commands_and_options(tmp_path: Path) -> None:
    commands: list[CliCommand] = list(ROOT.walk())
    expected = [[name for option in command.options for name in option.names] for command in commands]
    assert offered(tmp_path, [("ottla", *command.path, "-") for command in commands]) == expected
    groups = [command for command in commands if command.commands]
    below = [[each.path[-1] for each in group.commands] for group in groups]
    assert offered(tmp_path, [("ottla", *group.path, "") for group in groups]) == below


def test_every_option_has_its_choices(tmp_path: Path) -> None:
    questions, expected = [], []
    for command in ROOT.walk():
        for option in command.options:
            for name in option.names if option.value is not None and option.value.choices else ():
                assert option.value is not None
                questions.append(("ottla", *command.path, name, ""))
                expected.append(list(option.value.choices))
    assert ("ottla", "status", "-o", "") in questions
    assert offered(tmp_path, questions) == expected


def test_the_script_can_be_sourced_from_the_command() -> None:
    program = f"source <({sys.executable} -m ottla.cli.main generate completion bash); complete -p ottla"
    done = subprocess.run(["bash", "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "complete -F _ottla ottla\n"
