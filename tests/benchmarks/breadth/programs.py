"""The work of the shapes for commands, SQL, Streams and Connect."""

import logging
import os
import re
import signal
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

from msgspec.json import encode

import ottla.client as sdk
from ottla import streams
from tests.connect.postgres_server import postgres

from .bench import OTTLA, Bench, Work, cpu_of, filled, forked, run
from .records import Order, orders

QUERY = "select user, sum(price * count) as total from FULL group by user order by total desc limit 3"
LINES_IN = """import sys, confluent_kafka as k
producer = k.Producer({"bootstrap.servers": "KAFKA", "enable.idempotence": True, "queue.buffering.max.messages": 0})
for line in sys.stdin.buffer: producer.produce("NEW", line[:-1])
producer.flush()"""
LINES_OUT = """import sys, confluent_kafka as k
consumer = k.Consumer({"bootstrap.servers": "KAFKA", "group.id": "lines", "enable.auto.commit": False})
consumer.assign([k.TopicPartition("FULL", at, 0) for at in range(6)])
for _ in range(COUNT): sys.stdout.buffer.write(consumer.poll().value() + b"\\n")"""


def file_of(n: int, suffix: str, first: int = 0) -> str:
    if Path(name := f"orders_{first}_{n}.{suffix}").exists():
        return name
    if suffix == "parquet":
        run(sys.executable, "-c", f"import duckdb; duckdb.read_json('{file_of(n, 'jsonl')}').write_parquet('{name}')")
    else:
        Path(name).write_bytes(b"".join(encode(order) + b"\n" for order in orders(n, first=first)))
    return name


def command(*words: str, form: str = "json", units: int = 0) -> Work:
    """Run a program with ``n`` lines as input. NEW names a topic to write to, and FULL one with ``n`` records."""

    def work(b: Bench, n: int) -> None:
        places = {"NEW": lambda: b.fill(b.topic(), orders(10), form), "FULL": lambda: filled(b, n, form)}
        places |= {"KAFKA": lambda: b.node.kafka, "COUNT": lambda: str(n), "PARQUET": lambda: file_of(n, "parquet")}
        given, stdin = [re.sub("|".join(places), lambda it: places[it[0]](), it) for it in words], file_of(n, "jsonl")
        with b.meter(units or n):
            run(*given, stdin=stdin)

    return work


def backlog(
    b: Bench, pid: int, n: int, add: Callable[[int, int], object], group: str, topic: str, inputs: int = 1
) -> None:
    """Warm a worker up, and measure it with a backlog, until its ``group`` has committed all, or ``topic`` has all."""
    for first, more in ((0, 1000), (1000, n)):
        os.kill(pid, signal.SIGSTOP)
        add(first, more)
        with b.meter(n, client=partial(cpu_of, pid)) if first else nullcontext():
            os.kill(pid, signal.SIGCONT)
            done = 0
            while done < inputs * (first + more):
                time.sleep(0.3)
                with suppress(sdk.RequestFailed):  # the group does not exist yet
                    found: Any = b.client.admin.describe_group(group) if group else b.client.admin.describe_topic(topic)
                    own = (it for it in found.partitions if inputs > 1 or not group or it.topic == topic)
                    done = sum((it.committed if group else it.end_offset) or 0 for it in own)


def application(b: Bench, n: int, steps: Callable[[Any, int], Any], records: int = 0, users: int = 1000) -> None:
    logging.getLogger("ottla").setLevel(logging.ERROR)  # a worker warns that the last windows stay open
    app, topic = streams.App(next(b.names)), b.topic()
    steps(app.stream(topic, key=str, value=Order, time=lambda order: order.at), n).to(b.topic())
    with forked(app.run, b.node.http) as pid:
        backlog(b, pid, records or n, lambda first, more: b.fill(topic, orders(more, users, first)), app.name, topic)


def sums(stream: Any, _: int) -> Any:
    return stream.agg("sums", n=streams.Count(), total=streams.Sum("price"))


def windows(kind: Callable[[int], Any]) -> Work:
    return partial(application, steps=lambda it, n: sums(it.window(kind(n)), n).final(), records=15_000, users=10)


def join(b: Bench, n: int, *, with_table: bool) -> None:
    """Join each order with the row of its user, or with one record of another stream."""
    app, topic, other = streams.App(next(b.names)), b.topic(), b.topic()
    left = app.stream(topic, key=str, value=Order)
    if with_table:
        b.fill(other, orders(1000))
        left.join(app.table(other, key=str, value=Order), lambda order, _: vars(order)).to(b.topic())
    else:
        right = app.stream(other, key=str, value=Order)
        left.join(right, lambda order, _: vars(order), within="10m", grace="10m").to(b.topic())

    def add(first: int, more: int) -> None:
        for each in [topic] if with_table else [topic, other]:
            b.fill(each, orders(more, 1000 if with_table else first + more, first))

    with forked(app.run, b.node.http) as pid:
        backlog(b, pid, n, add, app.name, topic, inputs=1 if with_table else 2)


def plain_loop(b: Bench, n: int) -> None:
    """The floor of Streams and Connect: read, decode, sum up by key, encode and send, with no store or transaction."""
    topic, output, totals = filled(b, n, "json"), b.topic(), dict[bytes | None, float]()
    with b.client.producer(value=dict) as producer, b.client.consumer(topic, value=Order) as consumer, b.meter(n):
        for record in consumer.read_to_end():
            assert record.value is not None
            totals[record.key] = total = totals.get(record.key, 0) + record.value.price
            producer.send_nowait(output, {"total": total}, record.key)
        producer.flush()


@cache
def _postgres(b: Bench) -> str:
    return b.stack.enter_context(postgres())


def connector(b: Bench, n: int, use: str, form: str = "json", **settings: object) -> None:
    name, topic, is_source = next(b.names), b.topic(), use.endswith("source")
    settings |= {"files": f"{name}-*.jsonl", "topic": topic} if is_source else {"topics": [topic]}
    if use == "files-sink":
        settings["directory"] = name
    elif not is_source:
        settings |= {"file": f"{name}.db"} if use == "sqlite-sink" else {"url": _postgres(b)}
        settings |= {"table": name, "create": True, "key_columns": ["id"]}
    lines = [f"[{name}]", f"use = {use!r}", *(f"{key} = {encode(value).decode()}" for key, value in settings.items())]
    Path(f"{name}.toml").write_text("\n".join(lines))

    def add(first: int, more: int) -> None:
        if is_source:
            os.link(file_of(more, "jsonl", first), f"{name}-{first}.jsonl")
        else:
            b.fill(topic, orders(more, first=first), form)

    with forked(os.execv, "/bin/sh", ["sh", "-c", f'exec "$0" connect run {name}.toml 2>{name}.log', OTTLA]) as pid:
        backlog(b, pid, n, add, "" if is_source else f"connect-{name}", topic)
