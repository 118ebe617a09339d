"""A cluster with sample topics, and a fixture that runs ``ottla sql`` on it."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster

DAY_MS = 86_400_000
LONG = 40_000
TEXTS = ["=1+1", "@a", "+a", "-a", " =a", "\t=a", "-5", "", None, 'a,"b"\n', "\x1b[2J\x9b[bold]x[/]"]
TOPICS: dict[str, list[Any]] = {
    "orders": [{"id": 1, "city": "Oslo", "qty": 2}, {"id": 2, "city": "Rome", "qty": 3}, {"id": 1, "city": "Oslo"}],
    "public.customers": [{"id": 1, "name": "Al", "vip": True}, {"id": 2, "name": "Bo"}, {"id": 1, "name": "Cy"}],
    **{name: [{"id": 7}] for name in ("web-clicks", "db.public.items", "a.b.c.d", "main.orders", "twin", "events.csv")},
    "Twin": [{"id": 8}],
    "texts": [{'=a"b': text} for text in TEXTS],
    "odd": [{"n": 1}, {"n": 2}, b"\xff", {"n": "x", "new": 1}, {"n": 4}],
    "exact": [
        b'{"big":9223372036854775807,"mixed":[0.12345678901234567890123,"x"],"s":{"a":1,"A":2,"b\\"c":3},"p":"1.10"}'
    ],
    "long": [b"{" if n == LONG - 5000 else {"n": n} for n in range(LONG)],
}


class Done(NamedTuple):
    code: int
    data: bytes
    err: str

    @property
    def out(self) -> str:
        return self.data.decode()


Sql = Callable[..., Done]


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with cluster(1) as servers, sync.connect(servers) as client:
        with client.producer() as producer:
            for topic, values in TOPICS.items():
                client.admin.create_topic(topic, partitions=2, config={"retention.ms": "-1"})
                for n, value in enumerate(values):
                    key = b"%d" % value["id"] if isinstance(value, dict) and "id" in value else None
                    data = value if isinstance(value, bytes) else json.dumps(value).encode()
                    producer.send_nowait(topic, data, key=key, partition=0, timestamp_ms=min(n + 1, 9) * DAY_MS)
        yield ",".join(servers)


@pytest.fixture
def sql(servers: str, capsysbinary: pytest.CaptureFixture[bytes], tmp_path: Path, monkeypatch: Any) -> Sql:
    monkeypatch.chdir(tmp_path)

    def call(*words: str) -> Done:
        code = run(["sql", *words, "--servers", servers])
        out, err = capsysbinary.readouterr()
        return Done(code, out, err.decode())

    return call
