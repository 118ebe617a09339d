"""Installs clients and their old releases into a directory outside the tree, with npm, Maven, Go, pip and apt.

The old releases get the Python and the Java of their time from micromamba. A client that cannot be installed is
reported, and its cases are left out.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .registry import HERE, MIDDLE_CONFLUENT, OLD_RUNTIMES

CACHE = Path.home() / ".cache" / "ottla-compatibility"
APPS = "quixstreams\nfaust-streaming\naiokafka<0.15\n"
"""Faust imports a function that aiokafka 0.15 no longer has."""
APPS_PYTHON = "3.14"
"""The releases of aiokafka and confluent-kafka that they accept have no wheels for a later one."""
OLD_PYTHON = "3.11"
"""kafka-python 2.0.2 cannot be imported by a later one. pyproject.toml keeps the workers in its syntax."""
OLD_JAVA = 21
"""SASL in Kafka's client 3.6.1 calls Subject.getSubject, which fails from Java 23 on."""
CONSTRAINTS = ("PIP_CONSTRAINT", "UV_CONSTRAINT")
"""The project's constraints name today's releases, and would exclude the old ones."""


def install(cache: Path, *, applications: bool) -> list[str]:
    """Install what is missing, with or without the stream processors in Python. Returns the names of what failed."""
    cache.mkdir(parents=True, exist_ok=True)
    old_python = partial(_python, python=cache / OLD_RUNTIMES / "bin" / "python")
    steps: dict[str, Callable[[Path], None]] = {
        OLD_RUNTIMES: partial(_runtimes, packages=(f"python={OLD_PYTHON}", f"openjdk={OLD_JAVA}")),
        "kcat": _kcat,
        "kafkajs": _kafkajs,
        "java": _java,
        "java-2023": partial(_java, base="java", release=OLD_JAVA),
        "streams": _java,
        "go": partial(_go, modules="go.mod"),
        "go-2023": partial(_go, modules="2023.mod"),
        "confluent-old": partial(old_python, requirements=f"confluent-kafka=={MIDDLE_CONFLUENT}\n"),
        "python-2023": partial(old_python, requirements=(HERE / "python-2023.txt").read_text()),
        "kafka": _jars,
    }
    if applications:
        steps["apps-runtime"] = partial(_runtimes, packages=(f"python={APPS_PYTHON}",))
        steps["apps"] = partial(_python, requirements=APPS, python=cache / "apps-runtime" / "bin" / "python")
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


def _runtimes(directory: Path, packages: tuple[str, ...]) -> None:
    stamp = directory / "installed"
    if not stamp.exists() or stamp.read_text() != " ".join(packages):
        shutil.rmtree(directory, ignore_errors=True)
        _run("micromamba", "create", "--yes", "--quiet", "--prefix", directory, "--channel", "conda-forge", *packages)
        stamp.write_text(" ".join(packages))


def _kafkajs(directory: Path) -> None:
    packages = (HERE / "kafkajs" / "package.json").read_text()
    command = ("npm", "install", "--engine-strict", "--no-fund", "--no-audit")
    _unless_installed(directory, "package.json", packages, command)


def _jars(directory: Path) -> None:
    pom = HERE / directory.name / "pom.xml"
    command = ("mvn", "-q", "-f", pom, f"-DoutputDirectory={directory / 'jars'}")
    _unless_installed(directory, "pom.xml", pom.read_text(), command)


def _java(directory: Path, base: str | None = None, release: int = 25) -> None:
    """Compile a program. Its source files take the place of those of the same name in the directory ``base``."""
    _jars(directory)
    sources = {path.name: path for name in (base, directory.name) if name for path in (HERE / name).glob("*.java")}
    options = (f"--release={release}", "-d", directory / "classes", "-cp", f"{directory / 'jars'}/*")
    _run("javac", *options, *sources.values())


def _go(directory: Path, modules: str) -> None:
    """Build the workers with the releases that a module file names."""
    workers = ("./franz", "./sarama", "./kafka-go")
    _run("go", "build", f"-modfile={modules}", "-o", f"{directory}/", *workers, where=HERE / "go")


def _python(directory: Path, requirements: str, python: Path) -> None:
    """Install packages into an environment of their own, because they are or need other releases of the clients."""
    create = (python, "-m", "venv", directory)
    fill = (directory / "bin" / "python", "-m", "pip", "install", "-q", "-r", "requirements.txt")
    _unless_installed(directory, "requirements.txt", f"# For {python}\n{requirements}", create, fill)


if __name__ == "__main__":  # in advance; ``python -m tests.compatibility`` tries again, and judges what is missing
    install(Path(sys.argv[1]).absolute() if sys.argv[1:] else CACHE, applications=False)
