"""Runs Debezium's engine for PostgreSQL. It needs java, and the jars of pom.xml in OTTLA_DEBEZIUM_JARS."""

import asyncio
import json
import os
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from ottla.connect.model import Record
from ottla.connect.tasks.encoding import encoded


class Settings(NamedTuple):
    decimals: str
    has_schemas: bool
    intervals: str


@asynccontextmanager
async def debezium(url, settings, log, tables, more=()):
    """Yield a function that waits for Debezium's next record."""
    properties = {
        "name": "shop",
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "offset.storage": "org.apache.kafka.connect.storage.MemoryOffsetBackingStore",
        "database.hostname": "127.0.0.1",
        "database.port": urlsplit(url).port,
        "database.user": "tester",
        "database.dbname": "postgres",
        "topic.prefix": "shop",
        "plugin.name": "pgoutput",
        "table.include.list": ",".join(f"public.{table}" for table in tables),
        "publication.autocreate.mode": "filtered",
        "publish.via.partition.root": "true",
        "skipped.operations": "none",
        "poll.interval.ms": 20,
        "converter.schemas.enable": str(settings.has_schemas).lower(),
        "decimal.handling.mode": settings.decimals,
        "interval.handling.mode": settings.intervals,
        **dict(more),
    }
    java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['TESTS_DEBEZIUM_JARS']}/*"]
    arguments = [str(Path(__file__).with_name("Capture.java")), *(f"{key}={it}" for key, it in properties.items())]
    pipe = asyncio.subprocess.PIPE
    with log.open("wb") as errors:
        process = await asyncio.create_subprocess_exec(
            *java, *arguments, stdin=pipe, stdout=pipe, stderr=errors, limit=1 << 24
        )

    async def next_record():
        line = await process.stdout.readline()
        assert line, log.read_text()[-4000:]
        topic, key, value, headers = json.loads(line)
        return Record(topic, encoded(value), encoded(key), tuple((name, it.encode()) for name, it in headers.items()))

    try:
        yield next_record
    finally:
        await process.communicate(b"")
