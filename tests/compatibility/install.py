"""Installs clients and their old releases into a directory outside the tree, with npm, Maven, Go, pip and apt.

A client that cannot be installed is reported, and its cases are left out.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .registry import HERE, MIDDLE_CONFLUENT

CACHE = Path.home() / ".cache" / "ottla-compatibility"
APPS = "quixstreams\nfaust-streaming\naiokafka<0.15\n"
"""Faust imports a function that aiokafka 0.15 no longer has."""
CONSTRAINTS = ("PIP_CONSTRAINT", "UV_CONSTRAINT")
"""The project's constraints name today's releases, and would exclude the old ones."""


def install(cache: Path, *, applications: bool) -> list[str]:
    """Install what is missing, with or without the stream processors in Python. Returns the names of what failed."""
    cache.mkdir(parents=True, exist_ok=True)
    steps: dict[str, Callable[[Path], None]] = {
        "kcat": _kcat,
        "kafkajs": _kafkajs,
        "java": _java,
        "java-2023": partial(_java, base="java"),
        "streams": _java,
        "go": partial(_go, modules="go.mod"),
        "go-2023": partial(_go, modules="2023.mod"),
        "confluent-old": partial(_python, requirements=f"confluent-kafka=={MIDDLE_CONFLUENT}\n"),
        "python-2023": partial(_python, requirements=(HERE / "python-2023.txt").read_text()),
        "kafka": _jars,
    }
    if applications:
        steps["apps"] = partial(_python, requirements=APPS)
    failed = []
    for name, step in steps.items():
        try:
            step(cache / name)
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"{name} cannot be installed: {error}", file=sys.stderr)
            shutil.rmtree(cache / name, ignore_errors=True)  # the cases must not run with an earlier build
            failed.append(name)
    return failed


def _run(*command: str | Path, where: Path | None = None) -> None:
    print("$", *command, file=sys.stderr)
    environment = {name: value for name, value in os.environ.items() if name not in CONSTRAINTS}
    subprocess.run(command, cwd=where, env=environment, check=True, stdout=sys.stderr)


def _kcat(_: Path) -> None:
    if shutil.which("kcat") is None:
        _run("apt-get", "install", "-y", "kcat")


def _unless_installed(directory: Path, name: str, dependencies: str, *commands: tuple[str | Path, ...]) -> None:
    """Run the commands in a new directory with this list of dependencies, unless they have completed for that list."""
    stamp = directory / "installed"
    if stamp.exists() and stamp.read_text() == dependencies:
        return
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    (directory / name).write_text(dependencies)
    for command in commands:
        _run(*command, where=directory)
    stamp.write_text(dependencies)


def _kafkajs(directory: Path) -> None:
    packages = (HERE / "kafkajs" / "package.json").read_text()
    _unless_installed(directory, "package.json", packages, ("npm", "install", "--no-fund", "--no-audit"))


def _jars(directory: Path) -> None:
    pom = (HERE / directory.name / "pom.xml").read_text()
    _unless_installed(
        directory, "pom.xml", pom, ("mvn", "-q", "dependency:copy-dependencies", "-DoutputDirectory=jars")
    )


def _java(directory: Path, base: str | None = None) -> None:
    """Compile a program. Its source files take the place of those of the same name in the directory ``base``."""
    _jars(directory)
    sources = {path.name: path for name in (base, directory.name) if name for path in (HERE / name).glob("*.java")}
    _run("javac", "-d", directory / "classes", "-cp", f"{directory / 'jars'}/*", *sources.values())


def _go(directory: Path, modules: str) -> None:
    """Build the workers with the releases that a module file names."""
    workers = ("./franz", "./sarama", "./kafka-go")
    _run("go", "build", f"-modfile={modules}", "-o", f"{directory}/", *workers, where=HERE / "go")


def _python(directory: Path, requirements: str) -> None:
    """Install packages into an environment of their own, because they are or need other releases of the clients."""
    create = (sys.executable, "-m", "venv", directory)
    fill = (directory / "bin" / "python", "-m", "pip", "install", "-q", "-r", "requirements.txt")
    _unless_installed(directory, "requirements.txt", requirements, create, fill)


if __name__ == "__main__":  # in advance; ``python -m tests.compatibility`` tries again, and judges what is missing
    install(Path(sys.argv[1]).absolute() if sys.argv[1:] else CACHE, applications=False)
