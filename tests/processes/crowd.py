"""Many slow and fast clients of all protocols at one node, for the test and the benchmark of its budgets."""

import asyncio
import contextlib
import gzip
import json
import os
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from ottla.client.client import Client, connect
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest
from ottla.protocol.frames import decode_response, encode_frame
from ottla.protocol.produce import ProducePartition, ProduceRequest
from ottla.wire.frames import frame_header

from .harness import Cluster, NodeProcess

PARTITIONS = 8
BACKLOG, FRAGMENTS, SINK, WITNESS = "backlog", "fragments", "sink", "witness"
KINDS = (
    *("kafka-reader", "kafka-fragment-reader", "kafka-writer"),
    *("sdk-reader", "sdk-fragment-reader", "sdk-writer"),
    *("http-reader", "http-writer", "http-large-writer", "http-gzip-writer", "event-reader"),
)
RARE = {"http-large-writer": 30, "http-gzip-writer": 30, "event-reader": 150}
"""The most clients of these kinds."""
UPGRADE = b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: "


def status_bytes(node: NodeProcess, name: str) -> int:
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name)) * 1024


def reset_peak(node: NodeProcess) -> None:
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")


def batch_of(size: int) -> bytes:
    builder = BatchBuilder()
    for _ in range(size // 10_100):
        builder.append(None, os.urandom(5_000).hex().encode(), timestamp_ms=int(time.time() * 1000))
    return builder.build()


def records_body(size: int) -> bytes:
    return json.dumps([{"value": {"data": "x" * 10_000}}] * (size // 10_030)).encode()


def kafka_request(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih1s", 11 + len(body), key, version, 1, 1, b"c") + body


def kafka_fetch(topic: str, partitions: int) -> bytes:
    body = struct.pack(">iiiibih", -1, 500, 1, 50 << 20, 0, 1, len(topic)) + topic.encode()
    body += struct.pack(">i", partitions) + b"".join(struct.pack(">iqi", n, 0, 1 << 20) for n in range(partitions))
    return kafka_request(1, 4, body)


def kafka_produce(topic: str, batch: bytes, version: int = 3) -> bytes:
    body = struct.pack(">hhiih", -1, -1, 120_000, 1, len(topic)) + topic.encode()
    return kafka_request(0, version, body + struct.pack(">iii", 1, 0, len(batch)) + batch)


def websocket_message(frame: bytes) -> bytes:
    return frame_header(2, len(frame), masked=True) + bytes(4) + frame  # a key of zeros changes nothing


def http_request(line: str, headers: str = "", body: bytes = b"") -> bytes:
    length = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n" if body else ""
    return f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}{length}\r\n".encode() + body


async def read_kafka(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


async def read_websocket(reader: asyncio.StreamReader) -> bytes:
    while True:
        first, size = await reader.readexactly(2)
        if size > 125:
            size = int.from_bytes(await reader.readexactly(2 if size == 126 else 8), "big")
        payload = await reader.readexactly(size)
        if first & 0x0F == 2:
            return payload


async def read_http(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    length = head.partition(b"content-length: ")[2].partition(b"\r")[0]
    return int(head.split()[1]), await reader.readexactly(int(length or 0))


class Crowd:
    """Clients of ``node``, which leads all partitions. Slow ones do not read, or do not send their last byte.

    ``results`` counts what the fast ones get. ``acknowledged`` is the number of records that they have stored.
    ``fragments`` is the number of partitions with 24 KB each, which a node copies into its responses.
    """

    def __init__(
        self, cluster: Cluster, node: NodeProcess, tls: ssl.SSLContext | None, fragments: int, upload_bytes: int
    ) -> None:
        self.results: Counter[tuple[str, str]] = Counter()
        self.acknowledged = 0
        self.begun = 0
        self._cluster, self._node, self._tls = cluster, node, tls
        self._fragments, self._upload_bytes = fragments, upload_bytes
        self._requests: dict[str, bytes] = {}
        self._records: dict[str, int] = {}

    async def prepare(self, client: Client) -> None:
        """Create and fill the topics."""
        replicas = (self._node.number, *(each.number for each in self._cluster if each is not self._node))
        ids = {}
        for topic, count in ((BACKLOG, PARTITIONS), (FRAGMENTS, self._fragments), (SINK, 1), (WITNESS, 1)):
            request = CreateTopicRequest(topic, None, None, {}, "", assignments=(replicas,) * count)
            await client.admin._change(request, done_already=ErrorCode.TOPIC_ALREADY_EXISTS)
            ids[topic] = (await client.cluster.current_topic(topic)).topic_id
        async with client.producer() as producer:
            for topic, count, records in ((BACKLOG, PARTITIONS, 120), (FRAGMENTS, self._fragments, 2)):
                places = [number for number in range(count) for _ in range(records)]
                await asyncio.gather(
                    *(producer.send(topic, os.urandom(6_000).hex().encode(), partition=n) for n in places)
                )
        batch, requests = batch_of(1_000_000), self._requests
        for kind, topic, count in (("reader", BACKLOG, PARTITIONS), ("fragment-reader", FRAGMENTS, self._fragments)):
            requests[f"kafka-{kind}"] = kafka_fetch(topic, count)
            asked = tuple(FetchPartition(ids[topic], number, 0) for number in range(count))
            requests[f"sdk-{kind}"] = websocket_message(encode_frame(1, FetchRequest(500, 1, 4 << 20, asked)))
        requests["kafka-writer"] = kafka_produce(SINK, batch)
        produce = ProduceRequest(-1, 120_000, (ProducePartition(ids[SINK], 0, len(batch)),))
        requests["sdk-writer"] = websocket_message(encode_frame(1, produce, [batch]))
        self._records = dict.fromkeys(("kafka-writer", "sdk-writer"), 1_000_000 // 10_100)
        requests["http-reader"] = http_request(f"GET /v1/topics/{BACKLOG}/records?limit=10000")
        requests["event-reader"] = http_request(f"GET /v1/topics/{BACKLOG}/records", "Accept: text/event-stream\r\n")
        post, large = f"POST /v1/topics/{SINK}/records", self._upload_bytes
        requests["http-writer"] = http_request(post, body=records_body(500_000))
        requests["http-large-writer"] = http_request(post, body=records_body(large))
        bomb = gzip.compress(b" " * (4 * large + (32 << 20)))
        requests["http-gzip-writer"] = http_request(post, "Content-Encoding: gzip\r\n", bomb)

    def mix(self, count: int, kinds: tuple[str, ...] = KINDS) -> list[tuple[str, bool, bool]]:
        """Return kind, slowness and TLS of ``count`` clients, in equal shares as far as RARE allows."""
        modes = (False, True) if self._tls is not None else (False,)
        variants = [(kind, is_slow, has_tls) for is_slow in (True, False) for has_tls in modes for kind in kinds]
        clients: list[tuple[str, bool, bool]] = []
        counts: Counter[str] = Counter()
        for number in range(100 * count):
            variant = variants[number % len(variants)]
            if len(clients) < count and counts[variant[0]] < RARE.get(variant[0], count):
                counts[variant[0]] += 1
                clients.append(variant)
        return clients

    @contextlib.asynccontextmanager
    async def running(self, clients: list[tuple[str, bool, bool]]) -> AsyncIterator[None]:
        tasks = [asyncio.create_task(self._run(*client)) for client in clients]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            for outcome in await asyncio.gather(*tasks, return_exceptions=True):
                assert not isinstance(outcome, Exception), outcome

    async def _run(self, kind: str, is_slow: bool, has_tls: bool) -> None:
        is_first = True
        while True:
            try:
                async with self._connection(kind, is_slow, has_tls) as (reader, writer):
                    self.begun, is_first = self.begun + is_first, False
                    await (self._stall if is_slow else self._work)(kind, reader, writer)
            except OSError, EOFError:
                self.results[kind, "slow, disconnected" if is_slow else "disconnected"] += 1
            await asyncio.sleep(2)  # as the backoff of a client

    @contextlib.asynccontextmanager
    async def _connection(
        self, kind: str, is_slow: bool, has_tls: bool
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        port = self._node.kafka_port if kind.startswith("kafka") else self._node.port
        with socket.socket() as sock:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10 if is_slow else 128 << 10)
            await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
            options = {"ssl": self._tls, "server_hostname": "127.0.0.1"} if has_tls else {}
            reader, writer = await asyncio.open_connection(sock=socket.socket(fileno=sock.detach()), **options)
        try:
            if kind.startswith("sdk"):
                writer.write(http_request("GET /v1/stream", f"{UPGRADE.decode()}{'A' * 22}==\r\n"))
                if (await read_http(reader))[0] != 101:
                    raise ConnectionRefusedError
            yield reader, writer
        finally:
            writer.transport.abort()

    async def _stall(self, kind: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = self._requests[kind]
        if kind.endswith("writer"):
            await _write(writer, memoryview(request)[:-1])
            await reader.read()
            raise EOFError
        writer.write(request)
        await asyncio.Event().wait()

    async def _work(self, kind: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await _write(writer, memoryview(self._requests[kind]))
            records = self._records.get(kind, 0)
            if kind == "event-reader":
                await reader.readexactly(1 << 20)
                self.results[kind, "ok"] += 1
                return
            if kind.startswith("kafka"):
                response = await read_kafka(reader)
                error = int.from_bytes(response[-22:-20], "big") if records else 0
            elif kind.startswith("sdk"):
                error = max(each.error for each in decode_response(await read_websocket(reader)).message.partitions)
            else:
                status, body = await read_http(reader)
                error = 0 if status == 200 else status
                records = len(json.loads(body)) if status == 200 and kind.endswith("writer") else 0
            self.results[kind, f"error {int(error)}" if error else "ok"] += 1
            self.acknowledged += 0 if error else records
            await asyncio.sleep(2)  # the disk would be full within a minute otherwise


async def _write(writer: asyncio.StreamWriter, data: memoryview) -> None:
    for start in range(0, len(data), 128 << 10):
        if writer.is_closing():
            raise EOFError
        writer.write(data[start : start + (128 << 10)])
        await writer.drain()


class Witness:
    """An ordinary producer, whose connections are open before the load begins."""

    def __init__(self, client: Client) -> None:
        self.seconds: list[float] = []
        self._client = client

    async def write_until(self, is_done: Callable[[], bool]) -> None:
        async with self._client.producer(delivery_timeout_s=300) as producer:
            while not self.seconds or not is_done():
                began_s = time.monotonic()
                await producer.send(WITNESS, b"%d" % len(self.seconds))
                self.seconds.append(time.monotonic() - began_s)
                await asyncio.sleep(0.05)

    async def lost(self, crowd: Crowd) -> int:
        """Return how many acknowledged records are missing, of this producer and of the crowd."""
        async with self._client.consumer(WITNESS, start="earliest") as consumer:
            stored = {int(record.value) async for record in consumer.read_to_end()}
        async with self._client.consumer(SINK) as consumer:
            end = (await consumer.end_offsets())[0]
        return len(set(range(len(self.seconds))) - stored) + max(0, crowd.acknowledged - end)


@contextlib.asynccontextmanager
async def prepared(cluster: Cluster, tls: ssl.SSLContext | None, fragments: int = 100, upload_bytes: int = 25_000_000):
    """Yield the quorum's leader, a crowd for it, and a witness."""
    node = cluster.node((await asyncio.to_thread(cluster.node(1).describe))["quorum_leader"])
    crowd = Crowd(cluster, node, tls, fragments, upload_bytes)
    async with connect(cluster.servers) as client:
        await crowd.prepare(client)
        witness = Witness(client)
        await witness.write_until(lambda: True)
        yield node, crowd, witness
