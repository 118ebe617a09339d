"""The CPU time that a connector's process takes for a record with each transform, and its ratio to the plain path.

    python -m tests.benchmarks.bench_transforms [--records 50000] [--rounds 3] [--paths snapshot,sink] [--only Cast,...]

    snapshot  postgres-source copies a table of six columns
    changes   it streams updates of that table, of which each transaction has 100
    files     files-source reads the same rows as lines
    sink      postgres-sink writes them into an empty table

With --nulls, two columns are null in some rows. Each figure is the lowest of its rounds. Nothing is asserted.
"""

import argparse
import asyncio
import itertools
import logging
import tempfile
import time
from pathlib import Path

import psycopg

import ottla.client as sdk
from ottla.connect.configuration import check_connector
from ottla.connect.run import make_task
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from tests.connect.postgres_server import postgres
from tests.processes.harness import Cluster

ISO = "yyyy-MM-dd'T'HH:mm:ss.SSSXXX"
TRANSFORMS = {
    "Cast$Value": {"spec": "customer:string,price:float64"},
    "DropHeaders": {"headers": "trace"},
    "ExtractField$Value": {"field": "id"},
    "Filter": {"predicate": "deleted"},
    "Flatten$Value": {},
    "HeaderFrom$Value": {"fields": "note", "headers": "note", "operation": "move"},
    "HoistField$Value": {"field": "row"},
    "InsertField$Value": {"topic.field": "topic"},
    "InsertHeader": {"header": "app", "value.literal": "shop"},
    "MaskField$Value": {"fields": "note"},
    "RegexRouter": {"regex": "(.*)", "replacement": "$1-routed"},
    "ReplaceField$Value": {"renames": "note:remark", "exclude": "paid"},
    "SetSchemaMetadata$Value": {},
    "TimestampConverter$Value": {"field": "at", "target.type": "unix", "format": ISO},
    "TimestampRouter": {},
    "ValueToKey": {"fields": "id"},
}


def same(record):
    return record


def masked(record):
    record.value = record.json | {"note": ""}
    return record


def chain_of(*kinds):
    settings = {"transforms": list(map(str, range(len(kinds)))), "predicates.deleted.type": "RecordIsTombstone"}
    for number, kind in enumerate(kinds):
        settings |= {f"transforms.{number}.{name}": text for name, text in (TRANSFORMS[kind] | {"type": kind}).items()}
    return settings


CASES = {
    **{kind.partition("$")[0]: chain_of(kind) for kind in TRANSFORMS},
    "chain": chain_of("Filter", "MaskField$Value", "InsertField$Value", "RegexRouter"),
    "python-same": {"transforms": [f"{__name__}:same"]},
    "python-mask": {"transforms": [f"{__name__}:masked"]},
    "debezium": {"format": "debezium"},
}
IMPOSSIBLE = {("sink", "ExtractField"), ("files", "debezium")}


class Bench:
    def __init__(self, client, database, url, count, lines):
        self.client, self.sql, self.url, self.count, self.lines = client, database.execute, url, count, lines
        self._names, self._topics = (f"n{number}" for number in itertools.count()), {}

    def fill(self, has_nulls):
        def nullable(value):
            return f"CASE WHEN random() >= {0.3 if has_nulls else 0} THEN {value} END"

        self.sql(
            f"CREATE TABLE t AS SELECT i::bigint id, {nullable('i % 999')} customer, md5(i::text) note, "
            "(i / 100.0)::numeric(12,2) price, timestamptz '2024-01-01 00:00:00.123456Z' + i * interval '1s' AS at, "
            f"{nullable('true')} paid FROM generate_series(1, {self.count}) i; ALTER TABLE t ADD PRIMARY KEY (id)"
        )
        self.lines.write_text("".join(f"{row}\n" for (row,) in self.sql("SELECT row_to_json(t)::text FROM t")))

    async def _run(self, name, settings):
        """Run a connector until it has written all records, and return the microseconds of CPU for each."""
        task = make_task(self.client, check_connector(name, settings), ClusterOffsetStore(self.client, name))
        began_s, running = time.process_time(), asyncio.create_task(task.run())
        while task.records < self.count:
            if (await asyncio.wait([running], timeout=0.05))[0]:
                running.result()
        took_s = time.process_time() - began_s
        running.cancel()
        await asyncio.wait([running])
        return took_s / self.count * 1e6

    def _source(self, more):
        self.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")
        name = next(self._names)
        return name, {"use": "postgres-source", "url": self.url, "tables": "t", "topic": name} | more

    async def snapshot(self, more):
        return await self._run(*self._source(more))

    async def changes(self, more):
        await self._run(*(source := self._source(more)))
        for first in range(1, self.count + 1, 100):
            self.sql(f"UPDATE t SET paid = NOT paid WHERE id BETWEEN {first} AND {first + 99}")
        return await self._run(*source)

    async def files(self, more):
        name = next(self._names)
        return await self._run(name, {"use": "files-source", "files": str(self.lines), "topic": name} | more)

    async def sink(self, more):
        name, kind = next(self._names), more.get("format", "rows")
        if kind not in self._topics:
            self._topics[kind], settings = self._source({"format": kind})
            await self._run(self._topics[kind], settings)
        settings = {"use": "postgres-sink", "url": self.url, "topics": self._topics[kind], "table": name}
        settings |= {"key_columns": ["id"]} if more is CASES["ValueToKey"] else {}
        return await self._run(name, settings | {"create": True, "add_columns": True} | more)


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--paths", default="snapshot,changes,files,sink")
    parser.add_argument("--only", default=",".join(CASES))
    parser.add_argument("--nulls", action="store_true")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    with tempfile.TemporaryDirectory() as directory, postgres() as url, psycopg.connect(url, autocommit=True) as sql:
        async with Cluster(Path(directory), 1) as cluster, sdk.connect(cluster.servers) as client:
            bench = Bench(client, sql, url, options.records, Path(directory, "rows.jsonl"))
            bench.fill(options.nulls)
            for path in options.paths.split(","):
                measure = getattr(bench, path)
                names = [name for name in options.only.split(",") if (path, name) not in IMPOSSIBLE]
                cases = {"plain": {}} | {name: CASES[name] for name in names}
                await measure({})
                # The cases take turns, so that a change of the machine's load affects all of them.
                rounds = [{name: await measure(case) for name, case in cases.items()} for _ in range(options.rounds)]
                for name in cases:
                    took_us, plain_us = (min(each[case] for each in rounds) for case in (name, "plain"))
                    print(f"{path:9}{name:19}{took_us:6.1f} us {took_us / plain_us:5.1f} times", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
