"""A node stays within its memory and its open files, whatever its clients do, and serves them again afterwards."""

import asyncio
import contextlib
import re
import resource
import socket
from collections import Counter
from pathlib import Path

import aiohttp
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.broker.settings import Settings
from ottla.client.client import connect
from ottla.client.errors import OttlaError
from tests.helpers.certificates import node_files, trusting
from tests.helpers.polling import until

from .crowd import KINDS, SINK, http_request, kafka_request, prepared, read_kafka, reset_peak, status_bytes
from .harness import Cluster, is_ready, ottla, with_file_limit
from .node_checks import metrics_of

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.real_executable]  # a fork has more memory in use

MB = 1 << 20
TIME_S = 240


@pytest.mark.nightly
async def test_a_crowd_of_slow_and_fast_clients_stays_within_the_budget(tmp_path) -> None:
    budget = 96 * MB
    certificate, _, ca = node_files(tmp_path)
    settings = (f"tls.cert={certificate}", f"tls.ca={ca}", f"inflight.bytes.max={budget}")
    cluster = Cluster(tmp_path, 1, *(word for each in settings for word in ("--set", each)), kafka=True)
    async with asyncio.timeout(TIME_S), cluster, prepared(cluster, trusting(ca), 60, 3 * MB) as (node, crowd, witness):
        async with crowd.running([("http-reader", False, False)]):  # the node loads its SDK
            await witness.write_until(lambda: bool(crowd.results))
        idle, clients = node.rss_bytes(), crowd.mix(6 * 4 * len(KINDS))
        reset_peak(node)
        served = {kind for kind in KINDS if not kind.startswith(("http-large", "http-gzip", "http-reader"))}
        async with crowd.running(clients):
            await witness.write_until(
                lambda: (
                    crowd.begun > len(clients)
                    and all(crowd.results[kind, "ok"] for kind in served)
                    and crowd.results["kafka-writer", "slow, disconnected"] > 0
                )
            )
        assert status_bytes(node, "VmHWM") - idle < 1.5 * budget
        assert await witness.lost(crowd) == 0

        async def is_returned() -> bool:
            metrics = await metrics_of(node)
            counted = sum(value for name, value in metrics.items() if name.startswith("ottla_inflight_bytes"))
            return counted < MB and node.rss_bytes() < idle + 70 * MB

        await until(is_returned, interval_s=0.1, timeout_s=TIME_S)
        assert "memory.clients_disconnected" in node.log
        node.assert_no_logged_error()


@pytest.mark.nightly
async def test_a_thousand_readers_that_never_read_stay_within_the_budget(tmp_path) -> None:
    budget, path = Settings().inflight_bytes_max, "/v1/topics/t/records"
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    cluster = Cluster(tmp_path, 1)
    async with (
        asyncio.timeout(TIME_S),
        cluster,
        connect(cluster.servers) as client,
        contextlib.AsyncExitStack() as stack,
    ):
        node, events = cluster.node(1), "Accept: text/event-stream\r\n"
        session = await stack.enter_async_context(aiohttp.ClientSession(f"http://{node.address}"))
        producer = await stack.enter_async_context(client.producer())

        async def write(count: int) -> None:
            await asyncio.gather(*(producer.send("t", b"x" * 2_000) for _ in range(count)))

        await write(2_000)
        healthy = await session.get(f"{path}?from=end&limit=3000", headers={"Accept": "text/event-stream"})
        idle = node.rss_bytes()
        reset_peak(node)
        kinds = [("?from=end", events), ("", events)] * 9 + [("?limit=10000", ""), ("?from=end&page=first", "")]
        for query, header in kinds * 50:
            sock = stack.enter_context(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 10)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_400)  # keeps the kernel's send buffers small
            sock.connect(("127.0.0.1", node.port))
            sock.sendall(http_request(f"GET {path}{query}", header))
        reading = asyncio.create_task(healthy.read())
        for _ in range(30):
            await write(100)
        assert (await reading).count(b"data: ") == 3_000
        await until(lambda: "its reader accepts no data" in node.log, timeout_s=TIME_S)
        print(f"the node has grown by {(grown := status_bytes(node, 'VmHWM') - idle) // MB} MB")
        assert grown < budget
        node.assert_no_logged_error()


@pytest.mark.nightly
async def test_a_node_rejoins_a_leader_whose_files_a_crowd_has_taken(tmp_path) -> None:
    certificate, _, ca = node_files(tmp_path)
    cluster = Cluster(tmp_path, 3, "--set", f"tls.cert={certificate}", "--set", f"tls.ca={ca}", kafka=True)
    for each in cluster:
        each.command = with_file_limit(256)
    async with asyncio.timeout(TIME_S), cluster, prepared(cluster, trusting(ca), 10, MB) as (node, crowd, witness):
        other = next(each for each in cluster if each is not node)
        await other.stop()

        async def is_settled() -> bool:
            async with aiohttp.ClientSession() as session, session.get(f"http://{other.address}/health/settled") as got:
                return got.ok

        async with crowd.running(crowd.mix(700)):
            await witness.write_until(lambda: sum(crowd.results.values()) > 1000)
            await other.start()
            await other.until_ready()
            await until(is_settled, interval_s=0.1, timeout_s=TIME_S)
        assert (node.running, await witness.lost(crowd)) == (True, 0)
        node.assert_no_logged_error()


async def test_clients_and_partitions_beyond_the_limit_of_files_are_refused(tmp_path) -> None:
    cluster = Cluster(tmp_path, 1, kafka=True)
    cluster.node(1).command = with_file_limit(256)
    async with asyncio.timeout(TIME_S), cluster, connect(cluster.servers) as client:
        node, admin = cluster.node(1), client.admin
        with pytest.raises(OttlaError, match="400 more replicas, but its limit of 256 open files allows"):
            await admin.create_topic("large", partitions=400)
        kafka = AdminClient({"bootstrap.servers": f"127.0.0.1:{node.kafka_port}"})
        validated = kafka.create_topics([NewTopic(f"t{number}", 50) for number in range(8)], validate_only=True)
        errors = [await asyncio.to_thread(each.exception) for each in validated.values()]
        assert errors[0] is None
        assert "limit of 256 open files" in str(errors[-1]), "a dry run adds up its topics"
        del kafka
        await admin.create_topic(SINK, partitions=50, config={"segment.bytes": MB})
        with pytest.raises(OttlaError, match="limit of 256 open files"):
            await admin.grow_topic(SINK, 200)
        async with client.producer(wait_for_space=False) as producer, contextlib.AsyncExitStack() as clients:
            # Logs are opened in the background. One that opens after the clients takes a file of the later segments.
            await asyncio.gather(*(producer.send(SINK, b"first", partition=number) for number in range(50)))
            served = Counter()
            for _ in range(300):
                reader, writer = await asyncio.open_connection("127.0.0.1", node.kafka_port)
                clients.callback(writer.close)
                writer.write(kafka_request(18, 0, b""))
                with contextlib.suppress(EOFError, ConnectionError):
                    served["kafka"] += bool(await read_kafka(reader))
            assert 30 < served["kafka"] < 150
            for _ in range(100):  # these say nothing, so they could be nodes
                _, writer = await asyncio.open_connection("127.0.0.1", node.port)
                clients.callback(writer.close)
            await until(lambda: asyncio.to_thread(is_ready, node.address), interval_s=0.1, timeout_s=TIME_S)

            async def fill() -> None:
                for _ in range(256):  # each record begins a segment
                    await producer.send(SINK, bytes(600_000), partition=0)
                    served["segments"] += 1

            with pytest.raises(OttlaError, match=r"limit of 256 open files.*was not stored"):
                await fill()
            assert served["segments"] >= 8
            await producer.send(SINK, b"into a segment that exists", partition=1)
            await admin.set_offsets("first-group", "earliest", topics=SINK)  # its internal topic gets files
        doctor = await asyncio.to_thread(ottla, "doctor", "--servers", node.address)
        assert (doctor.returncode, "limit of 256 open files" in doctor.stdout) == (1, True)
        await admin.delete_topic(SINK)

        async def has_files() -> bool:
            return 0 < (await metrics_of(node))["ottla_log_files"] < 10

        await until(has_files, interval_s=0.1, timeout_s=TIME_S)
        await admin.create_topic("next", partitions=50)
        async with client.producer() as producer:
            await producer.send("next", b"again", partition=49)
        metrics = await metrics_of(node)
        assert all(
            metrics[f'ottla_file_refusals_total{{what="{what}"}}'] for what in ("connection", "topic", "segment")
        )
        assert await node.stop() == 0


async def test_a_start_with_too_few_files_leaves_replicas_offline_until_the_next_one(tmp_path) -> None:
    async with asyncio.timeout(TIME_S), Cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        async with connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("large", partitions=120)
            await asyncio.gather(*(producer.send("large", b"kept", partition=number) for number in range(120)))
        for hard, offline in ((200, range(20, 30)), (900, [0])):
            await node.stop()
            node.command = with_file_limit(hard, soft=100)
            await cluster.start()
            limits = Path(f"/proc/{node.pid}/limits").read_text()  # conda's Python lacks resource.prlimit
            assert re.search(rf"Max open files +{hard} +{hard} ", limits)
            assert (await metrics_of(node))["ottla_partitions_offline"] in offline
        assert "limit of 200 open files" in node.log
        async with connect(cluster.servers) as client, client.consumer("large", start="earliest") as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [b"kept"] * 120
