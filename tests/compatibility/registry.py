"""The list of clients, and the command that starts each."""

import importlib.util
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

SHORT_LIVED_JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""Programs that end after a second do not benefit from better machine code."""
HERE = Path(__file__).parent / "clients"
CACHE = Path(os.environ["OTTLA_COMPATIBILITY_CLIENTS"]) if "OTTLA_COMPATIBILITY_CLIENTS" in os.environ else None
"""The directory into which ``python -m tests.compatibility`` has installed the clients that are not Python."""
EVERYTHING = CACHE is not None
"""True if that command runs the tests, with all clients and the slow cases."""

MIDDLE_CONFLUENT = "2.8.0"
"""A release with a librdkafka before 2.11, which derives its features from the broker's ApiVersions."""
OLD_RUNTIMES = "runtimes-2023"
"""The directory in CACHE with the Python and the Java that run the old releases."""


class Known(NamedTuple):
    """A client. ``command`` is None if it is not installed here."""

    name: str
    command: Sequence[str] | None


def _python(name: str, module: str, script: str) -> Known:
    found = importlib.util.find_spec(module) is not None
    return Known(name, (sys.executable, str(HERE / script)) if found else None)


def _old_python(name: str, script: str, environment: str = "python-2023") -> Known:
    python = None if CACHE is None else CACHE / environment / "bin" / "python"
    return Known(name, (str(python), str(HERE / script)) if python is not None and python.exists() else None)


def _kcat() -> Known:
    there = CACHE is not None and shutil.which("kcat") is not None
    return Known("kcat", (sys.executable, str(HERE / "kcat.py")) if there else None)


def _kafkajs() -> Known:
    there = CACHE is not None and shutil.which("node") and (CACHE / "kafkajs" / "node_modules" / "kafkajs").is_dir()
    return Known("kafkajs", ("node", str(HERE / "kafkajs" / "worker.js"), str(CACHE / "kafkajs")) if there else None)


def _go(name: str, program: str) -> Known:
    path = None if CACHE is None else CACHE / program
    return Known(name, (str(path),) if path is not None and path.exists() else None)


def _java(name: str, directory: str, program: str = "Worker", *, old: bool = False) -> Known:
    if CACHE is None:
        return Known(name, None)
    home, java = CACHE / directory, str(CACHE / OLD_RUNTIMES / "bin" / "java") if old else "java"
    if shutil.which(java) is None or not (home / "classes" / f"{program}.class").exists():
        return Known(name, None)
    where = f"{home / 'classes'}{os.pathsep}{home / 'jars'}/*"
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    return Known(name, (java, "-Xmx256m", "-XX:TieredStopAtLevel=1", quiet, "-cp", where, program))


# A name with a version is an old release: that of December 2023, except for MIDDLE_CONFLUENT. kafkajs and kcat have had
# no release since then.
CLIENTS = (
    _java("java", "java"),
    _java("java 3.6.1", "java-2023", old=True),
    _python("confluent-kafka", "confluent_kafka", "confluent.py"),
    _old_python(f"confluent-kafka {MIDDLE_CONFLUENT}", "confluent.py", "confluent-old"),
    _old_python("confluent-kafka 2.3.0", "confluent.py"),
    _python("aiokafka", "aiokafka", "aiokafka_client.py"),
    _old_python("aiokafka 0.10.0", "aiokafka_client.py"),
    _python("kafka-python", "kafka", "kafka_python.py"),
    _old_python("kafka-python 2.0.2", "kafka_python.py"),
    _kafkajs(),
    _kcat(),
    _go("franz-go", "go/franz"),
    _go("franz-go 1.15.4", "go-2023/franz"),
    _go("sarama", "go/sarama"),
    _go("sarama 1.42.1", "go-2023/sarama"),
    _go("kafka-go", "go/kafka-go"),
    _go("kafka-go 0.4.47", "go-2023/kafka-go"),
)


def installed() -> list[Known]:
    return [client for client in CLIENTS if client.command is not None]


def _apps() -> Path | None:
    python = None if CACHE is None else CACHE / "apps" / "bin" / "python"
    return python if python is not None and python.exists() else None


APPS = _apps()
"""The Python that has Quix Streams and Faust with their own dependencies, or None."""


WORD_COUNT = _java("Kafka Streams", "streams", "WordCount").command
"""Starts the word count with Kafka Streams. None if it is not installed."""


def _tools() -> Path | None:
    jars = None if CACHE is None else CACHE / "kafka" / "jars"
    return jars if jars is not None and jars.is_dir() and shutil.which("java") is not None else None


TOOLS = _tools()
"""The jars of Apache Kafka's command line tools, or None."""
