"""Spark and Iceberg's Java REST catalog, on loopback.

Needs java, pyspark, Java 21 for Spark in JAVA_HOME, and the directory of the jars of pom.xml in OTTLA_ICEBERG_JARS.
"""

import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pyarrow as pa
import pytest

from tests.connect.servers import program, running
from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports

QUICK_START = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]


class SparkError(Exception):
    """Spark has refused a statement."""


def _jars(*, of_spark):
    if not (directory := os.environ.get("TESTS_ICEBERG_JARS")) or not (jars := [*Path(directory).glob("*.jar")]):
        pytest.skip("Iceberg's Java library is not installed: needs OTTLA_ICEBERG_JARS")
    return os.pathsep.join(str(jar.resolve()) for jar in sorted(jars) if ("spark-runtime" in jar.name) == of_spark)


@contextmanager
def rest_catalog(directory):
    """Yield the URL of a new catalog. The directory gets its database ``rest.db``, and its ``warehouse``."""
    java, port = [program("java"), "-Xmx256m", *QUICK_START, "-cp", _jars(of_spark=False)], free_ports(1)[0]
    arguments = str(port), str(directory / "rest.db"), f"file://{directory}/warehouse"
    with running([*java, str(Path(__file__).with_name("RestCatalog.java")), *arguments], port, directory):
        yield f"http://127.0.0.1:{port}"


@cache
def _session(url, jars, directory):
    from pyspark.sql import SparkSession

    os.chdir(directory)
    os.environ["SPARK_LOCAL_IP"] = os.environ["SPARK_LOCAL_HOSTNAME"] = "127.0.0.1"
    settings = {
        "spark.driver.extraClassPath": jars,
        "spark.driver.extraJavaOptions": " ".join(QUICK_START),
        "spark.local.dir": directory,
        "spark.log.level": "OFF",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.shuffle.partitions": "1",
        "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
        "spark.sql.defaultCatalog": "lake",
        "spark.sql.catalog.lake": "org.apache.iceberg.spark.SparkCatalog",
        "spark.sql.catalog.lake.type": "rest",
        "spark.sql.catalog.lake.uri": url,
        "spark.sql.catalog.lake.cache-enabled": "false",
    }
    return SparkSession.builder.master("local[2]").config(map=settings).getOrCreate()


def _execute(session, statement):
    try:
        frame = _session(*session).sql(statement)
        rows = [row.asDict(recursive=True) for row in frame.collect()]
    except Exception as error:  # it refers to the JVM, so it cannot be pickled
        raise SparkError(f"{statement}: {error!s:.2000}") from None
    return pa.table({name: [row[name] for row in rows] for name in frame.columns})


class Spark:
    """A session whose default catalog is ``lake``. It is in a process of its own, with which its JVM ends."""

    def __init__(self, url, directory):
        if not find_spec("pyspark"):
            pytest.skip("pyspark is not installed")
        self._session = url, _jars(of_spark=True), str(directory)
        self._process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))

    def start(self, statement):
        """Return the future of a statement's rows, as a table of Arrow."""
        return self._process.submit(_execute, self._session, statement)

    def run(self, statement):
        return self.start(statement).result()

    @contextmanager
    def before_commit(self, statement):
        """Yield the future of a statement, whose first commit the catalog holds back until the end of the block."""
        hold, held = (Path(self._session[2], name) for name in ("hold", "held"))
        hold.touch()
        try:
            running = self.start(statement)
            wait_until(lambda: held.exists() or running.done())
            assert held.exists(), running.result()
            yield running
        finally:
            hold.unlink(missing_ok=True)
            held.unlink(missing_ok=True)

    def rows(self, statement):
        return sorted(tuple(row.values()) for row in self.run(statement).to_pylist())

    def close(self):
        self._process.shutdown(cancel_futures=True)
