"""Installs the clients that are not Python into a directory outside the tree, with npm, Maven and pip.

A client that cannot be installed is reported, and its cases are left out.
"""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from .registry import HERE, OLD_CONFLUENT

APPS = ("quixstreams", "faust-streaming", "aiokafka<0.15")
"""Faust imports a function that aiokafka 0.15 no longer has."""


def install(cache: Path, *, applications: bool) -> list[str]:
    """Install what is missing, with or without the stream processors in Python. Returns the names of what failed."""
    cache.mkdir(parents=True, exist_ok=True)
    steps: dict[str, Callable[[Path], None]] = {
        "kcat": _kcat,
        "kafkajs": _kafkajs,
        "java": _java,
        "streams": _java,
        "go": _go,
        "confluent-old": _old_confluent,
        "kafka": _jars,
    }
    if applications:
        steps["apps"] = _apps
    failed = []
    for name, step in steps.items():
        try:
            step(cache / name)
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"{name} cannot be installed: {error}", file=sys.stderr)
            failed.append(name)
    return failed


def _run(*command: str | Path, where: Path | None = None) -> None:
    print("$", *command, file=sys.stderr)
    subprocess.run(command, cwd=where, check=True, stdout=sys.stderr)


def _kcat(_: Path) -> None:
    if shutil.which("kcat") is None:
        _run("apt-get", "install", "-y", "kcat")


def _is_new(source: Path, directory: Path) -> bool:
    """Copy a list of dependencies beside the packages that it installed. Returns whether the old list was different."""
    directory.mkdir(exist_ok=True)
    copy = directory / source.name
    if copy.exists() and copy.read_bytes() == source.read_bytes():
        return False
    shutil.copy(source, copy)
    return True


def _kafkajs(directory: Path) -> None:
    if _is_new(HERE / "kafkajs" / "package.json", directory) or not (directory / "node_modules").exists():
        _run("npm", "install", "--no-fund", "--no-audit", where=directory)


def _jars(directory: Path) -> None:
    if _is_new(HERE / directory.name / "pom.xml", directory) or not (directory / "jars").exists():
        shutil.rmtree(directory / "jars", ignore_errors=True)
        _run("mvn", "-q", "dependency:copy-dependencies", "-DoutputDirectory=jars", where=directory)


def _java(directory: Path) -> None:
    _jars(directory)
    sources = (HERE / directory.name).glob("*.java")
    _run("javac", "-d", directory / "classes", "-cp", f"{directory / 'jars'}/*", *sources)


def _go(directory: Path) -> None:
    _run("go", "build", "-o", f"{directory}/", "./franz", "./sarama", where=HERE / "go")


def _old_confluent(directory: Path) -> None:
    if not (directory / "bin" / "python").exists():
        _run(sys.executable, "-m", "venv", directory)
        _run(directory / "bin" / "python", "-m", "pip", "install", "-q", f"confluent-kafka=={OLD_CONFLUENT}")


def _apps(directory: Path) -> None:
    """Install the applications into an environment of their own, because they need certain versions of the clients."""
    if not (directory / "bin" / "faust").exists():
        _run(sys.executable, "-m", "venv", directory)
        _run(directory / "bin" / "python", "-m", "pip", "install", "-q", *APPS)
