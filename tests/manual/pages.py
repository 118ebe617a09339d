"""Follows a page of the manual as a reader would: ``python -m tests.manual.pages docs/tutorial.md``.

The page runs in an empty directory, and in network and process namespaces of its own, so its ports are used literally.
A node runs at the default ports unless the page starts a cluster. The fence of each block says what happens with it:

    console             Each ``$ command`` must succeed, and print the lines below it, in any order. ``...`` matches any
                        text. A command with the comment ``# until Ctrl-C`` runs until the end of the page.
    console poll        The commands are repeated until they do so.
    console varies      Numbers may differ.
    console fails       The commands must end with an error.
    LANGUAGE save=FILE  The block is saved.
    python              tests/client/test_docs.py runs it.
    text                It is output, or a diagram.
    ... tested=PATH     This test runs the block.
    ... untested="WHY"  It cannot run.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
FENCE = re.compile(r"^( *)```(\S*)([^\n]*)\n(.*?)^\1```", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
ISOLATED = ["unshare", *(["-r"] if os.getuid() else []), "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
TIMEOUT_S = 120


class Block(NamedTuple):
    language: str
    options: dict[str, str]
    text: str

    @property
    def is_followed(self):
        is_exempt = self.options.keys() & {"tested", "untested"}
        return (self.language == "console" or "save" in self.options) and not is_exempt


def blocks_of(page):
    return [
        Block(language, dict(word.partition("=")[::2] for word in shlex.split(options)), textwrap.dedent(text))
        for _, language, options, text in FENCE.findall(page.read_text())
    ]


def missing_lines(shown, printed, *, varies=False):
    """Return the lines of the page that the output lacks."""

    def normal(text):
        text = re.sub(r"\d(?:[\d,.]*\d)?", "0", text) if varies else text
        return [" ".join(line.split()) for line in text.splitlines() if line.strip()]

    output = "\n".join(normal(printed))
    patterns = {line: ".*".join(re.escape(part.strip()) for part in line.split("...")) for line in normal(shown)}
    return [line for line, pattern in patterns.items() if not re.search(f"^{pattern}$", output, re.MULTILINE)]


class Reader:
    """Types the commands of a page. Exported variables stay set for later ones."""

    def __init__(self, directory):
        self.directory = directory
        self.exports, self.running = [], []
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "XDG"))}
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.environment |= {"HOME": str(directory), "PYTHONUNBUFFERED": "1", "PATH": path}

    def start(self, command):
        with tempfile.NamedTemporaryFile(dir=self.directory.parent, delete=False) as log:
            arguments = ["bash", "-eo", "pipefail", "-c", "\n".join([*self.exports, command])]
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            return subprocess.Popen(arguments, cwd=self.directory, env=self.environment, **streams), Path(log.name)

    def enter(self, command, shown="", options=()):
        print("$", command, flush=True)
        deadline, is_endless = time.monotonic() + TIMEOUT_S, "until Ctrl-C" in command
        process, log = self.start(command)
        if is_endless:
            self.running.append((command, process, log))
        while True:
            is_right = is_endless or (process.wait(TIMEOUT_S) != 0) == ("fails" in options)
            missing = missing_lines(shown, printed := log.read_text(), varies="varies" in options)
            self.check_running()
            if is_right and not missing:
                break
            may_retry = (is_endless or "poll" in options) and time.monotonic() < deadline
            assert may_retry, f"exit code {process.returncode}; missing: {missing}\n{printed}"
            time.sleep(0.5)
            if not is_endless:
                process, log = self.start(command)
        print(printed[:3000], end="", flush=True)
        if command.startswith(("export ", "unset ", "cd ")):
            self.exports.append(command)

    def check_running(self):
        for command, process, log in self.running:
            assert process.poll() is None, f"{command} has ended:\n{log.read_text()}"

    def follow(self, blocks):
        if not any(re.search(r"^\$ ottla (dev( -|$)|start)", block.text, re.MULTILINE) for block in blocks):
            self.enter("ottla dev -n 1 --detach")
        for block in blocks:
            if name := block.options.get("save"):
                (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
                (self.directory / name).write_text(block.text)
            else:
                assert block.text.startswith("$ "), block.text
                for command, shown in COMMAND.findall(block.text):
                    self.enter(command, shown, block.options)


def main(page, scratch=None):
    if scratch is None:
        with tempfile.TemporaryDirectory() as scratch:
            # The shell is process 1: it reaps killed nodes, and all processes end with it.
            shell = ["bash", "-c", 'ip link set lo up && "$@"; exit', "-"]
            return subprocess.call([*ISOLATED, *shell, sys.executable, "-P", __file__, page, scratch])
    (directory := Path(scratch, "home")).mkdir()
    reader = Reader(directory)
    try:
        reader.follow([block for block in blocks_of(Path(page)) if block.is_followed])
    finally:
        for command, _, log in reader.running:
            print(f"--- {command}\n{log.read_text()[-3000:]}")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
