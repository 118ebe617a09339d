"""The work of the shapes for HTTP, event streams and the console."""

import time
from contextlib import ExitStack, closing, nullcontext
from functools import cache
from http.client import HTTPConnection
from typing import Any

from msgspec.json import decode, encode

import ottla.client.sync as blocking

from .bench import Bench, Server, filled
from .records import orders


def ask(link: HTTPConnection, path: str, body: object = None, method: str = "", accept: str = "*/*") -> bytes:
    headers = {"content-type": "application/json", "accept": accept}
    link.request(method or ("POST" if body else "GET"), path, encode(body) if body else None, headers)
    data = (response := link.getresponse()).read()
    assert response.status < 300, data
    return data


def repeat(b: Bench, server: Server, times: int, units: int, *request: Any, pause_s: float = 0) -> None:
    with closing(HTTPConnection(server.http)) as link:
        ask(link, *request)
        for _ in range(times):
            time.sleep(pause_s)
            with b.meter(units, server, client=float):
                ask(link, *request)


def http_post(b: Bench, n: int, form: str = "json", is_atomic: bool = False, bare: bool = False) -> None:
    topic = b.fill(b.topic(), orders(10), form)
    body = [{"topic": topic, "key": {"type": "STRING", "data": it.user}, "value": {"data": it}} for it in orders(n)]
    request = ("/v1/transactions", {"records": body}) if is_atomic else (f"/v1/topics/{topic}/records", body)
    repeat(b, b.bare if bare else b.node, min(100, 3000 // n), n, *request)


def http_get(b: Bench, n: int, path: str, form: str = "json", bare: bool = False) -> None:
    """Make a small request to a topic of ``n`` records. With ``{n}`` in the path, the request is for all of them."""
    url, is_all = f"/v1/topics/{filled(b, n, form)}/{path.format(n=n, middle=n // 12)}", "{n}" in path
    request = (url, {"value": {"data": orders(1)[0]}}, "PUT") if path == "keys/new" else (url,)
    times = 2 if is_all else 100 if bare or form == "keys" else 10
    repeat(b, b.bare if bare else b.node, times, n if is_all else 1, *request)


def http_wide(b: Bench, n: int, bare: bool = False) -> None:
    repeat(b, b.bare if bare else b.node, 10, 1, f"/v1/topics/{filled(b, 100_000, 'json', n)}/records?limit=10")


def http_jobs(b: Bench, n: int) -> None:
    path = f"/v1/queues/{filled(b, 10_000, 'json')}/groups/{next(b.names)}/leases"
    with closing(HTTPConnection(b.node.http)) as link:
        for turn in range(31):
            with b.meter(n, client=float) if turn else nullcontext():
                jobs = decode(ask(link, path, {"limit": n, "wait_s": 20}))["jobs"]
                ask(link, f"{path}/settle", {"ack": [job["lease"] for job in jobs]})
            assert len(jobs) == n


def sse_backlog(b: Bench, n: int, is_single: bool = False, bare: bool = False) -> None:
    topic, limit = (filled(b, n, "single"), n) if is_single else (filled(b, 10_000, "json", n), 10_000)
    path = f"/v1/topics/{topic}/records?limit={limit}"
    repeat(b, b.bare if bare else b.node, 1, limit, path, None, "GET", "text/event-stream")


def sse_live(b: Bench, n: int, bare: bool = False) -> None:
    server, path = b.bare if bare else b.node, f"/v1/topics/{b.topic()}/records"
    with ExitStack() as stack:
        writer, *links = (stack.enter_context(closing(HTTPConnection(server.http))) for _ in range(n + 1))
        for link in links:
            link.request("GET", f"{path}?from=end", headers={"accept": "text/event-stream"})
        readers = [stack.enter_context(link.getresponse()) for link in links]
        for order in orders(25):
            with b.meter(n, server, client=float) if order.id >= 5 else nullcontext():
                ask(writer, path, [{"key": {"data": order.user}, "value": {"data": order}}])
                assert all(any(line.startswith(b"data:") for line in reader) for reader in readers)
    time.sleep(0.6)  # the server notices that the readers have left


@cache
def crowded(b: Bench, topics: int) -> Server:
    with blocking.connect((node := b.start_node()).http) as client:
        for number in range(topics):
            client.admin.create_topic(f"c{number}", 3)
        for number in range(0, topics, 10):
            client.admin.set_offsets(f"g{number}", "earliest", topics=f"c{number}")
    return node


def console(b: Bench, n: int, path: str, bare: bool = False) -> None:
    """Poll a route every two seconds, as a screen does. The floor encodes a row for each of the ``n`` topics."""
    if bare:
        return repeat(b, b.bare, 10, 1, f"/?limit={n}")
    return repeat(b, crowded(b, n), 2, 1, path, pause_s=2)
