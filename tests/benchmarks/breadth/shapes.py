"""Each shape, with its floor or peer and its goal. A new feature gets a row here."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from ottla import streams

from .bench import OTTLA, Work, elsewhere
from .copies import backup, mirror, old_records
from .http import console, http_get, http_jobs, http_post, http_wide, sse_backlog, sse_live
from .programs import LINES_IN, LINES_OUT, QUERY, application, command, connector, join, plain_loop, sums, windows
from .sdk import async_read, async_send, blocking_read, blocking_send, kafka_read, kafka_send, key_lookup

w, ottla, python = partial, partial(command, OTTLA), partial(command, sys.executable, "-c")
Peer = tuple[str, Work]
FROM_OFFSET = "records?partition=0&from={middle}&limit=10"
LAST, ALL = "records?from=-10&limit=10", w(http_get, path="records?limit={n}")
POST, SQL = ("plain POST", http_post), ("SQL over JSON", ottla("sql", QUERY))
PRODUCE, CONSUME = ("plain produce", ottla("produce", "NEW")), ("plain consume", ottla("consume", "FULL"))
SEND, NOWAIT = ("confluent-kafka", w(kafka_send, how="send")), ("confluent-kafka", w(kafka_send, how="nowait"))
LARGE, POLL = ("confluent-kafka", w(kafka_send, how="nowait", size=1000)), ("confluent-kafka", kafka_read)
TYPED, LOOP = ("plain JSON", w(async_send, how="nowait", form="json")), ("plain loop", plain_loop)
JOBS = "async def", w(async_read, how="jobs")
TUMBLING = "tumbling", windows(lambda _: streams.tumbling(10, grace=0))
HOPPING = windows(lambda n: streams.hopping(10 * n, every=10, grace=0))
PARQUET = w(connector, use="files-sink", format="parquet", every_s=1)
POSTGRES, SQLITE = (w(connector, use=f"{name}-sink") for name in ("postgres", "sqlite"))
REMOTE = elsewhere(w(old_records, is_remote=True), "--remote", "store"), ("local", w(old_records, is_remote=False))
SUMS, LOOPING = ("agg", w(application, steps=sums)), w(async_read, how="loop")
IMPORT = "import aiohttp", python("import aiohttp", units=1)
MEMBER = "a librdkafka member", w(kafka_read, commits=True, joins=True)
ROOMY = "a buffer for all", w(async_send, how="gather", size=1000, buffer_bytes=1 << 30)
DUCKDB = python(f"import duckdb; print(duckdb.sql('{QUERY.replace('FULL', 'PARQUET')}'))")


def on_three(work: Work, peer: Peer) -> tuple[Work, Peer]:
    return elsewhere(work, "-n", "3"), (peer[0], elsewhere(peer[1], "-n", "3"))


def secured(work: Work) -> tuple[Work, Peer]:
    return elsewhere(work, "--secure"), ("an open cluster", work)


def poll(**options: Any) -> Peer:
    return POLL[0], w(kafka_read, **options)


def bare(work: Callable[..., None], **options: Any) -> tuple[Work, Peer]:
    return w(work, **options), ("bare aiohttp", w(work, **options, bare=True))


Shape = tuple[str, str, int, str, Work, Peer, float]
SHAPES: list[Shape] = [
    # name, unit, usual size, what the size counts, the work, its floor or peer, the goal for their ratio
    ("http-post-one", "record", 1, "a request", *bare(http_post), 8),
    ("http-post-many", "record", 100, "a request", *bare(http_post), 6),
    ("http-post-json-schema", "record", 100, "a request", w(http_post, form="schema"), POST, 1.6),
    ("http-post-avro", "record", 100, "a request", w(http_post, form="avro"), POST, 1.6),
    ("http-transaction", "record", 10, "a request", w(http_post, is_atomic=True), POST, 4),
    ("http-get-first", "request", 10_000, "records", *bare(http_get, path="records?limit=10"), 30),
    ("http-get-last", "request", 10_000, "records", *bare(http_get, path="records?from=-10&limit=10"), 30),
    ("http-get-offset", "request", 10_000, "records", *bare(http_get, path=FROM_OFFSET), 20),
    ("http-get-wide", "request", 3, "partitions", *bare(http_wide), 50),
    ("http-get-many", "record", 1000, "a request", *bare(http_get, path="records?limit={n}"), 6),
    ("http-get-many-avro", "record", 1000, "a request", *bare(http_get, path="records?limit={n}", form="avro"), 15),
    ("http-key-get", "request", 10_000, "keys", *bare(http_get, path="keys/u500", form="keys"), 15),
    ("http-key-put", "request", 10_000, "keys", *bare(http_get, path="keys/new", form="keys"), 10),
    ("http-jobs", "job", 1, "a lease", http_jobs, POST, 4),
    ("sse-backlog", "record", 6, "partitions", *bare(sse_backlog), 6),
    ("sse-single", "record", 400, "batches", *bare(sse_backlog, is_single=True), 25),
    ("sse-live", "delivery", 5, "readers", *bare(sse_live), 8),
    ("async-send", "record", 100, "records", w(async_send, how="send"), SEND, 1.5),
    ("async-nowait", "record", 20_000, "records", w(async_send, how="nowait"), NOWAIT, 1.3),
    ("async-backlog", "record", 15_000, "tasks", w(async_send, how="gather", size=1000), ROOMY, 1.2),
    ("async-nowait-avro", "record", 5000, "records", w(async_send, how="nowait", form="avro"), TYPED, 3),
    ("async-nowait-json-schema", "record", 5000, "records", w(async_send, how="nowait", form="schema"), TYPED, 1.5),
    ("async-transaction", "record", 50, "records", w(async_send, how="atomic"), ("a plain send", SEND[1]), 20),
    ("async-loop", "record", 10_000, "records", w(async_read, how="loop"), POLL, 1.3),
    ("async-run", "record", 10_000, "records", w(async_read, how="run"), POLL, 1.5),
    ("async-run-def", "record", 10_000, "records", w(async_read, how="run def"), POLL, 1.5),
    ("async-loop-avro", "record", 10_000, "records", w(async_read, how="loop", form="avro"), POLL, 6),
    ("async-loop-single", "record", 400, "batches", w(async_read, how="loop", form="single"), poll(form="single"), 3),
    ("async-loop-aborted", "record", 400, "aborts", w(async_read, how="loop", form="aborted"), poll(form="aborted"), 8),
    ("async-commit", "commit", 200, "commits", w(async_read, how="commit"), MEMBER, 1.3),
    ("kafka-commit-assigned", "commit", 200, "commits", w(kafka_read, commits=True), MEMBER, 1.3),
    ("blocking-send", "record", 100, "records", w(blocking_send, how="send"), SEND, 2.5),
    ("blocking-nowait", "record", 20_000, "records", w(blocking_send, how="nowait"), NOWAIT, 2),
    ("blocking-nowait-1kb", "record", 20_000, "records", w(blocking_send, how="nowait", size=1000), LARGE, 1.8),
    ("blocking-poll", "record", 10_000, "records", w(blocking_read, how="poll"), POLL, 2.5),
    ("blocking-run", "record", 10_000, "records", w(blocking_read, how="run"), POLL, 2),
    ("blocking-get", "lookup", 10_000, "keys", key_lookup, ("send", lambda b, _: blocking_send(b, 200, "send")), 5),
    ("queue-run", "job", 2000, "jobs", JOBS[1], POLL, 15),
    ("queue-run-def", "job", 2000, "jobs", w(async_read, how="jobs def"), JOBS, 2.5),
    ("queue-blocking", "job", 2000, "jobs", w(blocking_read, how="jobs"), JOBS, 2.5),
    ("cli-start", "command", 10, "records", ottla("consume", "FULL", units=1), IMPORT, 1.5),
    ("cli-produce", "line", 10_000, "lines", PRODUCE[1], ("confluent-kafka", python(LINES_IN)), 5),
    ("cli-produce-avro", "line", 10_000, "lines", ottla("produce", "NEW", form="avro"), PRODUCE, 4),
    ("cli-produce-json-schema", "line", 10_000, "lines", ottla("produce", "NEW", form="schema"), PRODUCE, 4),
    ("cli-consume", "line", 10_000, "lines", CONSUME[1], ("confluent-kafka", python(LINES_OUT)), 4.5),
    ("cli-consume-avro", "line", 10_000, "lines", ottla("consume", "FULL", form="avro"), CONSUME, 2.5),
    ("sql-json", "row", 50_000, "rows", SQL[1], ("DuckDB, Parquet", DUCKDB), 12),
    ("sql-avro", "row", 50_000, "rows", ottla("sql", QUERY, form="avro"), SQL, 1.5),
    ("sql-json-schema", "row", 50_000, "rows", ottla("sql", QUERY, form="schema"), SQL, 1.3),
    ("streams-map", "record", 10_000, "records", w(application, steps=lambda it, _: it.map(vars)), LOOP, 1.5),
    ("streams-agg", "record", 10_000, "records", w(application, steps=sums), LOOP, 2.5),
    ("streams-hopping", "record", 6, "overlaps", HOPPING, TUMBLING, 3),
    ("streams-sliding", "record", 60, "a window", windows(w(streams.sliding, grace=0)), TUMBLING, 6.5),
    ("streams-session", "record", 6, "s of gap", windows(lambda n: streams.session(gap=n, grace=0)), TUMBLING, 2),
    ("connect-files-source", "record", 10_000, "records", w(connector, use="files-source"), LOOP, 2),
    ("connect-parquet-sink", "record", 10_000, "records", PARQUET, LOOP, 3),
    ("connect-parquet-sink-avro", "record", 10_000, "records", w(PARQUET, form="avro"), ("JSON", PARQUET), 2.5),
    ("console-topics", "request", 100, "topics", *bare(console, path="/v1/topics?sort=-records_per_s&limit=100"), 15),
    ("console-cluster", "request", 100, "topics", *bare(console, path="/v1/cluster"), 15),
    ("console-records", "request", 10_000, "records", *bare(http_get, path="records?page=first&from=end&limit=50"), 40),
    ("async-loop-large", "record", 2000, "records", w(LOOPING, form="large"), poll(form="large"), 1.3),
    ("http-get-large", "record", 100, "a request", w(ALL, form="large"), ("small records", ALL), 10),
    ("async-run-lists", "record", 10_000, "records", w(async_read, how="run lists"), POLL, 1.5),
    ("queue-lists", "job", 2000, "jobs", w(async_read, how="jobs lists"), JOBS, 1),
    ("queue-key-limit", "job", 2000, "jobs", w(async_read, how="jobs limited"), JOBS, 1.5),
    ("async-nowait-protobuf", "record", 5000, "records", w(async_send, how="nowait", form="protobuf"), TYPED, 3),
    ("async-loop-protobuf", "record", 10_000, "records", w(LOOPING, form="protobuf"), POLL, 6),
    ("http-get-many-protobuf", "record", 1000, "a request", *bare(ALL, form="protobuf"), 15),
    ("cli-produce-protobuf", "line", 10_000, "lines", ottla("produce", "NEW", form="protobuf"), PRODUCE, 4),
    ("cli-consume-protobuf", "line", 10_000, "lines", ottla("consume", "FULL", form="protobuf"), CONSUME, 2.5),
    ("sql-protobuf", "row", 50_000, "rows", ottla("sql", QUERY, form="protobuf"), SQL, 1.5),
    ("streams-join-table", "record", 10_000, "records", w(join, with_table=True), SUMS, 2),
    ("streams-join-streams", "pair", 5000, "pairs", w(join, with_table=False), SUMS, 5),
    ("connect-postgres-sink", "record", 10_000, "records", POSTGRES, LOOP, 3),
    ("connect-sqlite-sink", "record", 10_000, "records", SQLITE, LOOP, 3),
    ("backup", "record", 50_000, "records", backup, CONSUME, 1),
    # These start further clusters, whose idle processes would disturb the shapes above.
    ("mirror", "record", 50_000, "records", mirror, LOOP, 1),
    ("remote-read", "record", 50_000, "records", *REMOTE, 1.5),
    ("tls-send", "record", 100, "records", *secured(w(async_send, how="send")), 1.5),
    ("tls-nowait-1kb", "record", 5000, "records", *secured(w(async_send, how="nowait", size=1000)), 2),
    ("tls-loop", "record", 10_000, "records", *secured(LOOPING), 2),
    ("three-send", "record", 100, "records", *on_three(w(async_send, how="send"), SEND), 1.5),
    ("three-nowait", "record", 20_000, "records", *on_three(w(async_send, how="nowait"), NOWAIT), 1.3),
    ("three-loop", "record", 10_000, "records", *on_three(LOOPING, POLL), 1.3),
    ("three-http-get-last", "request", 10_000, "records", *on_three(*bare(http_get, path=LAST)), 60),
]  # fmt: skip
