"""postgres-sink against confluent-kafka's AvroDeserializer with psycopg's batched upserts, in turns.

    python -m tests.benchmarks.bench_avro_sink [--rounds 3] [--records 100000]

    rows      each record is a row in Avro
    events    each record is an update in Debezium's envelope, in Avro

Both programs update every row of a table of six columns, and commit each batch. The CPU time is that of the program and
of its connections in PostgreSQL. The tables are compared afterwards.
"""

import argparse
import asyncio
import json
import os
import statistics
import tempfile
import time
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import confluent_kafka
import psycopg
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

import ottla.client as sdk
from tests.benchmarks.bench_connectors import Bench
from tests.connect.debezium.formats import DECIMAL, avro_schema
from tests.connect.postgres_server import postgres
from tests.processes.harness import Cluster

TABLE = "(id int PRIMARY KEY, name text, city text, amount numeric(10,2), day date, at timestamp)"
UPSERT = "INSERT INTO {} VALUES (%s, %s, %s, %s, %s, %s) ON CONFLICT (id) DO UPDATE SET " + ", ".join(
    f"{name} = EXCLUDED.{name}" for name in ("name", "city", "amount", "day", "at")
)
BATCH, NOW_US = 5_000, 1_709_210_096_789_012
SOURCE = {
    "version": "3.7.1.Final",
    "connector": "postgresql",
    "name": "shop",
    "ts_ms": NOW_US // 1000,
    "snapshot": "false",
    "db": "shop",
    "sequence": '["23812700","23812792"]',
    "ts_us": NOW_US,
    "ts_ns": NOW_US * 1000,
    "schema": "public",
    "table": "orders",
    "txId": 765,
    "lsn": 23812792,
}


def struct(name, /, **fields):
    parts = [{"optional": field != "id", "field": field} | kind for field, kind in fields.items()]
    return {"type": "struct", "name": name, "fields": parts}


INT, LONG, TEXT = ({"type": kind} for kind in ("int32", "int64", "string"))
ROW = struct(
    "shop.Value",
    id=INT,
    name=TEXT,
    city=TEXT,
    amount={"type": "bytes", "name": DECIMAL, "parameters": {"scale": "2", "connect.decimal.precision": "10"}},
    day=INT | {"name": "io.debezium.time.Date"},
    at=LONG | {"name": "io.debezium.time.MicroTimestamp"},
)
ORIGIN = struct("shop.Source", **{name: TEXT if type(it) is str else LONG for name, it in SOURCE.items()})
EVENT = struct("shop.Envelope", before=ROW, after=ROW, source=ORIGIN, op=TEXT, ts_ms=LONG, ts_us=LONG, ts_ns=LONG)


async def fill(bench, registry, topic, is_event):
    key, value = (
        AvroSerializer(registry, json.dumps(avro_schema(schema, set())))
        for schema in (struct("shop.Key", id=INT), EVENT if is_event else ROW)
    )
    around = {"before": None, "source": SOURCE, "op": "u"} | {it: SOURCE[it] for it in ("ts_ms", "ts_us", "ts_ns")}
    of_key, of_value = SerializationContext(topic, "key"), SerializationContext(topic, "value")
    await bench.client.admin.create_topic(topic, partitions=1)
    async with bench.client.producer() as producer:
        for begin in range(0, bench.count, 1_000):
            rows = [
                {"id": n, "name": f"customer {n}", "city": "Ulm", "amount": Decimal(n).scaleb(-2)}
                | {"day": 19782 - n % 999, "at": NOW_US + n}
                for n in range(begin, min(begin + 1_000, bench.count))
            ]
            values = [value(around | {"after": row} if is_event else row, of_value) for row in rows]
            await producer.send_columns(topic, values, [key({"id": row["id"]}, of_key) for row in rows])


def program(bench, registry, topic, table, is_event):
    """Apply a topic as a user's own program would. It does not even decode the keys."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bench.kafka, "group.id": table})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    deserialize, context, count = AvroDeserializer(registry), SerializationContext(topic, "value"), 0
    first_day, first_time = date(1970, 1, 1), datetime(1970, 1, 1)
    with psycopg.connect(bench.url) as database:
        while count < bench.count:
            values = [deserialize(it.value(), context) for it in consumer.consume(min(BATCH, bench.count - count), 1)]
            rows = [
                (
                    *(it[name] for name in ("id", "name", "city", "amount")),
                    first_day + timedelta(it["day"]),
                    first_time + timedelta(0, 0, it["at"]),
                )
                for it in ([value["after"] for value in values] if is_event else values)
            ]
            database.cursor().executemany(UPSERT.format(table), rows)
            database.commit()
            count += len(rows)
    consumer.close()


def cpu_s(postmaster):
    """Return the CPU time of this process and of PostgreSQL's ended connections."""
    time.sleep(0.5)  # for the postmaster to collect them
    ticks = Path(f"/proc/{postmaster}/stat").read_text().rpartition(")")[2].split()[13:15]
    return time.process_time() + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


async def compare(bench, registry, database, form, rounds):
    topic, is_event, results = bench.name(), form == "events", []
    await fill(bench, registry, topic, is_event)
    postmaster = int(database.execute("SELECT pg_read_file('postmaster.pid')").fetchone()[0].split()[0])
    for _ in range(rounds):
        theirs, ours = bench.name(), bench.name()
        for table in (theirs, ours):
            database.execute(
                f"CREATE TABLE {table} {TABLE}; INSERT INTO {table} SELECT generate_series(0, {bench.count - 1})"
            )
        settings = {"use": "postgres-sink", "url": bench.url, "table": ours, "topics": [topic]}
        took = []
        for work in (
            asyncio.to_thread(program, bench, registry, topic, theirs, is_event),
            bench.run(settings | {"format": "debezium" if is_event else "rows"}, bench.count),
        ):
            used_s, began_s = cpu_s(postmaster), time.perf_counter()
            await work
            took.append((time.perf_counter() - began_s, cpu_s(postmaster) - used_s))
        assert not database.execute(f"TABLE {theirs} EXCEPT TABLE {ours}").fetchall()
        results.append((took[0][0] / took[1][0], took[0][1] / took[1][1], took[1][1] / bench.count * 1e6))
    rate, cpu, own_us = map(statistics.median, zip(*results, strict=True))
    print(f"{form}: {rate:.2f} times the rate, {cpu:.2f} times the records for each CPU second ({own_us:.1f} us)")


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=100_000)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        postgres() as url,
        psycopg.connect(url, autocommit=True) as database,
    ):
        async with Cluster(Path(directory), 1, kafka=True) as cluster, sdk.connect(cluster.servers) as client:
            bench = Bench(client, cluster.servers, cluster.kafka_servers, url, options.records)
            with SchemaRegistryClient({"url": f"http://{cluster.servers[0]}"}) as registry:
                for form in ("rows", "events"):
                    await compare(bench, registry, database, form, options.rounds)


if __name__ == "__main__":
    asyncio.run(main())
