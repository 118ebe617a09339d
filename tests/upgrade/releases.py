"""Runs the nodes and programs of an earlier release beside those of this tree."""

import asyncio
import configparser
import fcntl
import importlib.metadata
import os
import shutil
import subprocess
import sys
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.processes.harness import NodeProcess

ROOT = Path(__file__).parents[2]
PACKAGES = (
    "common",
    "log",
    "wire",
    "protocol",
    "raft",
    "schemas",
    "client",
    "streams",
    "connect",
    "broker",
    "backup",
    "mirror",
    "cli",
)
"""Directories that are installed as ``ottla.NAME``. A release has those that existed at its time."""
LIBRARIES = Path.home() / ".cache" / "ottla-released" / sys.implementation.cache_tag
"""Has a directory for each requirement of a release that this environment does not meet."""


def older_libraries(commit: str) -> list[Path]:
    """Install the libraries of which a release needs other versions than this environment has. Returns their paths."""
    shown = subprocess.run(["git", "show", f"{commit}:setup.cfg"], cwd=ROOT, capture_output=True, text=True)
    if shown.returncode:
        pytest.skip(f"the commit {commit} is not in this copy of the project")
    setup = configparser.ConfigParser()
    setup.read_string(shown.stdout)
    required = map(Requirement, setup["options"]["install_requires"].strip().splitlines())
    return [_installed(requirement) for requirement in required if not _is_met(requirement)]


def _is_met(requirement: Requirement) -> bool:
    if requirement.marker and not requirement.marker.evaluate():
        return True
    return any(
        each.version in requirement.specifier for each in importlib.metadata.distributions(name=requirement.name)
    )


def _installed(requirement: Requirement) -> Path:
    """Return a directory with only this library. Its own dependencies are those of this environment."""
    directory, unfinished = LIBRARIES / str(requirement), LIBRARIES / "unfinished"
    LIBRARIES.mkdir(parents=True, exist_ok=True)
    with (LIBRARIES / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            shutil.rmtree(unfinished, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", unfinished, str(requirement)]
            # The project's constraints name today's versions.
            environment = {name: value for name, value in os.environ.items() if name != "PIP_CONSTRAINT"}
            done = subprocess.run(pip, env=environment, capture_output=True, text=True)
            if done.returncode:
                pytest.skip(f"{requirement} cannot be installed: {done.stderr[-1000:]}")
            unfinished.rename(directory)
    return directory


class Release:
    """The source of one commit, unpacked as it is installed, with its ``older_libraries``.

    All other libraries are those of this environment.
    """

    def __init__(self, commit: str, directory: Path) -> None:
        self.commit = commit
        self.path = directory
        libraries = older_libraries(commit)
        known = subprocess.run(
            ["git", "ls-tree", "--name-only", commit], cwd=ROOT, capture_output=True, text=True, check=True
        )
        here = [name for name in PACKAGES if name in known.stdout.split()]
        archive = subprocess.run(["git", "archive", commit, *here], cwd=ROOT, capture_output=True, check=True)
        (directory / "ottla").mkdir(parents=True)
        subprocess.run(["tar", "x", "-C", directory / "ottla"], input=archive.stdout, check=True)
        self.run("-m", "compileall", "-q", str(directory))  # once, and not in each of the nodes that begin together
        for library in libraries:  # not links, because the containers of tests/kubernetes see only this directory
            shutil.copytree(library, directory, dirs_exist_ok=True)
        found = self.run("-c", "import ottla.log.model; print(ottla.log.model.__file__)")
        assert found.strip().startswith(str(directory)), f"another release is imported: {found}"

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which Python imports this release."""
        others = {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "PYTHONDONT"))}
        return {**others, "PYTHONPATH": os.pathsep.join([str(self.path), str(ROOT)])}

    def run(self, *arguments: str) -> str:
        """Run Python with this release, and return what it prints."""
        command = [sys.executable, *arguments]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=300, cwd=self.path)
        assert done.returncode == 0, f"{arguments} with {self.commit}:\n{done.stdout}\n{done.stderr}"
        return done.stdout

    @asynccontextmanager
    async def clients(self, servers: list[str], topic: str) -> AsyncIterator[None]:
        """Run the clients of ``clients.py`` with this release's SDK. At the end they check their records."""
        command = (sys.executable, "-m", f"{__package__}.clients", ",".join(servers), topic)
        process = await asyncio.create_subprocess_exec(
            *command, env=self.environment, cwd=self.path, stdin=PIPE, stdout=PIPE, stderr=STDOUT
        )
        try:
            assert process.stdout is not None
            async with asyncio.timeout(60):
                earlier = b""  # on a busy machine, the SDK's warnings come first
                while (line := await process.stdout.readline()) != b"started\n":
                    assert line, f"clients of {self.commit}:\n{earlier.decode()}"
                    earlier += line
            yield
            async with asyncio.timeout(90):
                output, _ = await process.communicate(b"")
            assert process.returncode == 0, f"clients of {self.commit}:\n{output.decode()}"
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()


async def exchange(node: NodeProcess, release: Release | None, *, kill: bool = False) -> None:
    """Stop a node and start it with another release on the same data. None is the release of this tree."""
    if node.running:
        if kill:
            await node.kill()
        else:
            assert await node.stop() == 0, node.log[-3000:]
    node.environment = None if release is None else release.environment
    await node.start()
    await node.until_ready()
