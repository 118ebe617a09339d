"""Each wait of a request is counted in its phase, and slow requests are logged. The tests move the clocks."""

import asyncio
import os
import random
from dataclasses import fields, is_dataclass
from types import SimpleNamespace
from typing import get_args
from uuid import UUID

import pytest
from structlog.testing import capture_logs

from ottla.broker import node as node_module
from ottla.broker.http.route_table import ROUTES
from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.broker.metrics import request_metrics, request_timing
from ottla.broker.metrics.kafka_names import WINDOW_S, MetricsPage, RequestLines
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.metrics.request_metrics import SLOW_LINES_BURST, named_in
from ottla.broker.metrics.request_timing import (
    BUCKETS_S,
    PENDING_MAX,
    LatencyHistogram,
    RequestTiming,
    quantile_s,
    waiting_as,
)
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest, FetchResponse
from ottla.protocol.frames import encode_frame
from ottla.protocol.primitives import topic_id_of
from ottla.protocol.produce import ProduceResponse
from ottla.protocol.requests import Request
from tests.log.builders import batch
from tests.released.typed_messages import Channel, examples

from ..http import stream_server as sdk
from ..kafka import both_paths as kafka
from ..kafka.examples import example
from ..kafka.fake_server import Story, settle
from ..kafka.kio_bytes import request_class
from ..kafka.node import Raw
from ..small_quorum import TOPIC as SDK_TOPIC
from .scraping import http, samples

CLIENT = SimpleNamespace(host="10.0.0.9", principal="User:shop", program="till-7")


def spent(metrics, protocol, api):
    """Return the seconds of each phase that has any."""
    metrics.flush()
    return {phase: each.sum_s for phase, each in metrics.apis[protocol, api].phases.items() if each.sum_s}


class Node:
    """Metrics with a clock that the test moves."""

    def __init__(self, slow_ms=1000):
        self.now_s = 100.0
        self.metrics = Metrics(lambda: self.now_s, slow_ms)
        self.requests = self.metrics.by_request
        self.requests.topic_name = {"id-1": "orders"}.get

    def request(self, api, queue=0.0, local=0.0, remote=0.0, send=0.0, protocol="kafka", **more):
        ready_s = self.now_s + queue + local + remote
        timing = RequestTiming(self.requests.of(protocol, api), CLIENT, self.now_s, "id-1")
        for name, value in {"queue_s": queue, "local_s": local, "ready_s": ready_s, **more}.items():
            setattr(timing, name, value)
        timing.finish(ready_s + send)


# --- phases ----------------------------------------------------------------------------------------------------------


async def test_steps_of_a_handler_are_local_and_its_waits_are_remote():
    node = Node()

    def after(seconds):
        future = asyncio.get_running_loop().create_future()

        def end():
            node.now_s += seconds
            future.set_result(None)

        asyncio.get_running_loop().call_soon(end)
        return future

    async def handler():
        node.now_s += 2
        await after(4)
        for phase, seconds in (("queue", 8), ("local", 16), ("throttle", 32)):
            node.now_s += 16
            with waiting_as("local"), waiting_as(phase):
                await after(seconds)
        with waiting_as("queue"):  # it does not wait
            node.now_s += 16
        return "response"

    timing = RequestTiming(node.requests.of("sdk", "x"), None, node.now_s - 1)
    assert await run(timing, handler()) == "response"
    timing.finish(node.now_s + 128)
    wanted = {"queue": 1 + 8, "local": 2 + 16 + 64, "remote": 4, "send": 128, "total": 223, "throttle": 32}
    assert spent(node.requests, "sdk", "x") == wanted


async def run(timing, handler):
    return await timing.run(handler)


async def test_a_cancellation_reaches_the_handler():
    waited = asyncio.get_running_loop().create_future()
    task = asyncio.create_task(run(RequestTiming(Node().requests.of("sdk", "x"), None, 0.0), waited))
    await settle()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert waited.cancelled()


async def test_a_kafka_produce_appends_waits_for_replicas_and_is_read_late():
    story = Story()
    server = story.server
    server.on_append = lambda: setattr(server, "now_s", server.now_s + 2)
    story.send(ApiKey.PRODUCE, 1, b"u")
    await settle()
    server.now_s += 4
    story.connection.pause_writing()
    server.on_done[1]()
    server.now_s += 8
    assert spent(server.request_metrics, "kafka", "produce") == {}
    story.connection.resume_writing()
    assert spent(server.request_metrics, "kafka", "produce") == {"local": 2, "remote": 4, "send": 8, "total": 14}
    assert server.request_metrics.handled["produce"].sum_s == 6


async def test_a_response_that_waits_for_an_earlier_one_is_being_sent():
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"u")
    story.send(ApiKey.PRODUCE, 2, b"U")
    story.server.now_s += 4
    story.server.on_done[1]()
    assert spent(story.server.request_metrics, "kafka", "produce") == {"remote": 4, "send": 4, "total": 8}


async def test_a_kafka_request_behind_another_one_is_in_the_queue():
    story = Story()
    story.send(ApiKey.FETCH, 1)
    story.send(ApiKey.HEARTBEAT, 2)
    await settle()
    for number in (1, 2):
        story.server.now_s += 2 * number
        await story.handle(number)
    assert spent(story.server.request_metrics, "kafka", "fetch") == {"remote": 2, "total": 2}
    assert spent(story.server.request_metrics, "kafka", "heartbeat") == {"queue": 2, "remote": 4, "total": 6}


async def test_a_kafka_fetch_without_a_wait_is_local():
    story = Story()
    response = story.server.begin

    def slowly(*arguments):
        story.server.now_s += 2
        return response(*arguments)

    story.server.begin = slowly
    story.send(ApiKey.FETCH, 1, b"u")
    assert spent(story.server.request_metrics, "kafka", "fetch") == {"local": 2, "total": 2}


async def test_requests_of_the_sdk():
    server = sdk.StreamServer()
    api, begin = server.api, server.api.begin_produce

    def slowly(*arguments, **options):
        api.now_s += 2
        return begin(*arguments, **options)

    api.begin_produce = slowly
    fetch = FetchRequest(0, 0, 100, (FetchPartition(SDK_TOPIC, 0, 0),))
    async with server.open() as socket:
        for frame, response in (
            (encode_frame(1, sdk.produce(), [b"xyz"]), ProduceResponse(())),
            (encode_frame(2, fetch), FetchResponse(())),
        ):
            await socket.send_bytes(frame)
            await api.next()
            await settle()
            api.now_s += 4
            api.gates[-1].set_result((response, []))
            await sdk.answer(socket)
    assert spent(api.request_metrics, "sdk", "produce") == {"local": 2, "remote": 4, "total": 6}
    assert spent(api.request_metrics, "sdk", "fetch") == {"remote": 4, "total": 4}


# --- histograms ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("durations_s", [[0.0, 0.0005], [*BUCKETS_S, 0.0, 0.3, 11.0, 0.00051]])
def test_many_durations_count_as_they_do_one_by_one(durations_s):
    one_by_one, together = LatencyHistogram(), LatencyHistogram()
    for seconds in durations_s:
        one_by_one.observe(seconds)
    together.observe_all(durations_s)
    assert (together.counts, together.sum_s) == (one_by_one.counts, pytest.approx(one_by_one.sum_s))


async def test_every_request_is_on_the_page_and_few_are_pending():
    node = Node(0)
    for _ in range(2 * PENDING_MAX + 7):
        node.request("produce", local=0.25, remote=2)
    assert len(node.requests.of("kafka", "produce").pending) == 4 * 7
    page, count = (await node.metrics.exposition_in_turns()).decode(), 2.0 * PENDING_MAX + 7
    bucket = 'ottla_request_phase_seconds_bucket{api="produce",le="%s",phase="remote",protocol="kafka"}'
    assert f"{bucket % 0.5} 0.0\n{bucket % 2.5} {count}\n" in page
    assert f'ottla_request_seconds_sum{{api="produce"}} {count * 2.25}\n' in page


def test_fast_and_other_requests_add_up():
    node, unit = Node(), 2**-16
    for scale in (unit, unit, 1):
        node.request("produce", scale, 2 * scale, 4 * scale, 8 * scale)
    parts = {"queue": 1, "local": 2, "remote": 4, "send": 8, "total": 15}
    for _ in range(2):  # a flush adds them once
        assert spent(node.requests, "kafka", "produce") == {name: each * (1 + 2 * unit) for name, each in parts.items()}
    phases = node.requests.of("kafka", "produce").phases
    assert {(phases[name].counts[0], sum(phases[name].counts)) for name in parts} == {(2, 3)}
    assert sum(node.metrics.counts_of("produce")) == node.metrics.requests == 3


def test_quantiles_are_interpolated():
    assert quantile_s([0] * 15, 0.5) == 0
    assert quantile_s([0] * 10 + [4] + [0] * 4, 0.75) == 0.875
    assert quantile_s([1] + [0] * 13 + [1], 0.99) == BUCKETS_S[-1]


def test_kafkas_names_have_the_quantiles_of_recent_requests():
    node = Node(0)
    lines = RequestLines(node.requests)

    def scrape(family, labels):
        page = MetricsPage()
        list(lines.add(page, 1))
        return page.families[f"kafka_network_requestmetrics_{family}"][labels]

    median = 'request="Produce",node="1",quantile="0.50"'
    node.request("produce", remote=0.75)
    node.request("produce", remote=0.75, protocol="sdk")
    node.request("fetch")
    assert (scrape("remotetimems", median), scrape("totaltimems", median), scrape("localtimems", median)) == (
        750,
        750,
        0,
    )
    assert scrape("requests_total", 'request="FetchConsumer",node="1"') == 1
    node.now_s += WINDOW_S
    assert scrape("remotetimems", median) == 750
    node.request("produce", remote=0.375)
    node.now_s += WINDOW_S
    assert scrape("remotetimems", median) == 375
    assert scrape("throttletimems_count", 'request="Produce",node="1"') == 3


# --- the log of slow requests ----------------------------------------------------------------------------------------


def test_a_slow_request_is_logged_with_client_topic_and_phases():
    with capture_logs() as lines:
        Node().request("produce", 0.125, 0.25, 0.5, 0.125, errors=[ErrorCode.REQUEST_TIMED_OUT] * 2)
    assert lines == [
        {"event": "request.slow", "log_level": "info", "protocol": "kafka", "api": "produce"}
        | {"client": "till-7", "user": "User:shop", "host": "10.0.0.9", "topic": "orders", "error": "REQUEST_TIMED_OUT"}
        | {"queue_ms": 125, "local_ms": 250, "remote_ms": 500, "send_ms": 125, "total_ms": 1000, "throttle_ms": 0}
    ]


@pytest.mark.parametrize(
    ("slow_ms", "api", "times", "is_slow"),
    [
        (1000, "produce", {"remote": 0.99}, False),
        (1000, "produce", {"remote": 1}, True),
        (1000, "produce", {"throttle_s": 1}, True),
        (0, "produce", {"remote": 999}, False),
        (1000, "fetch", {"remote": 30, "local": 0.5}, False),
        (1000, "fetch", {"remote": 30, "send": 1}, True),
        (1000, "fetch", {"queue": 1}, True),
    ],
)
def test_what_is_slow(slow_ms, api, times, is_slow):
    with capture_logs() as lines:
        Node(slow_ms).request(api, **times)
    assert len(lines) == is_slow


def test_long_polls_are_requests_that_exist():

    known = {key.name.lower() for key in ApiKey} | {kind.__struct_config__.tag for kind in get_args(Request)}
    assert known | {":".join(route) for route in ROUTES} >= request_timing.LONG_POLLS


async def test_the_log_is_rate_limited_and_counts_what_it_leaves_out():
    node = Node()
    with capture_logs() as lines:
        node.now_s += 3600  # a quiet time does not allow a longer burst
        for _ in range(SLOW_LINES_BURST + 5):
            node.request("produce", local=2)
        node.now_s += 1
        for _ in range(2):
            node.request("produce", local=2)
    assert [line.get("suppressed", 0) for line in lines] == [0] * SLOW_LINES_BURST + [5]
    counter = f'ottla_slow_requests_total{{api="produce",protocol="kafka"}} {SLOW_LINES_BURST + 7}.0'
    assert counter in (await node.metrics.exposition_in_turns()).decode()


def test_topics_and_groups_are_found_in_requests_of_all_protocols():
    known = UUID(int=7)
    name_of = {topic_id_of(known.bytes): "orders"}.get
    commit = OffsetCommitRequest(
        group_id="g", generation_id_or_member_epoch=1, member_id="m", partitions=(CommitPartition("t", 0, 1),) * 2
    )
    assert named_in(commit, name_of) == (["t"], ["g"])
    assert named_in(CreateTopicRequest("new", 1, 1, {"topic": "a value"}), name_of) == (["new"], [])
    assert named_in(kafka.produce("t", b""), name_of) == (["t"], [])
    assert named_in(kafka.fetch(known, {}), name_of) == (["orders"], [])
    assert named_in({"topic": "t", "group": "g", "user": "u"}, name_of) == (["t"], ["g"])
    assert named_in(None, name_of) == ([], [])


@pytest.mark.parametrize("key", SUPPORTED_VERSIONS, ids=lambda key: key.name)
def test_the_topics_of_each_kafka_request_are_those_that_its_schema_declares(key):
    def declared(value):
        if isinstance(value, tuple):
            return {name for each in value for name in declared(each)}
        found = set()
        for field in fields(value) if is_dataclass(value) else ():
            inner = getattr(value, field.name)
            names = inner if isinstance(inner, tuple) else (inner,)
            found |= {*names} if "TopicName" in str(field.type) else declared(inner)
        return found - {"", None}

    rng = random.Random(key)
    for version in [SUPPORTED_VERSIONS[key].oldest, SUPPORTED_VERSIONS[key].newest] * 10:
        request = example(request_class(key, version), rng)
        assert set(named_in(request, lambda topic_id: "by id").topics) - {"by id"} == declared(request)


def test_every_request_of_the_sdk_can_be_logged():
    named = {tag: named_in(each, lambda topic_id: "by id") for tag, each in examples(Channel(Request)).items()}
    assert named["produce"] == named["fetch"] == named["list_offsets"] == (["by id"], [])


def test_requests_of_the_sdk_that_a_quota_delays():
    with cluster() as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send("t", b"")
            producer.flush()  # the partition has a leader now, so the next request is not sent twice
            client.admin.set_quota({"produce": 20_000}, user="*")
            producer.send("t", os.urandom(204_000))  # 2 % more than a client may send at once
        counts = samples(servers, "ottla_request_phase_seconds_count", "protocol", "api", "phase")
    assert counts["sdk", "produce", "throttle"] == 1
    assert counts["sdk", "metadata", "throttle"] == 0 < counts["sdk", "metadata", "total"]


def test_a_node_logs_who_was_slow_in_each_protocol(monkeypatch):
    """Each reading of the metrics' clock takes 4 ms, so every request is slow."""
    readings = iter(range(10**9))
    monkeypatch.setattr(node_module, "Metrics", lambda _, slow_ms: Metrics(lambda: next(readings) / 256, slow_ms))
    monkeypatch.setattr(request_metrics, "SLOW_LINES_BURST", 10_000)
    with capture_logs() as lines, cluster(kafka=True, request_slow_ms=1) as servers:
        topic_id = kafka.create(servers, "orders", config={"flush": "ack"})
        with sync.connect(servers) as client, client.producer() as producer:
            producer.send("orders", b"x", partition=0)
        with Raw(servers.kafka_servers[0]) as raw:
            raw.ask(kafka.produce("orders", batch()), "fast")
            raw.ask(kafka.produce("orders", batch(), acks=1), "general")
            raw.ask(kafka.fetch(topic_id, {}), "fast")
            raw.ask(kafka.fetch(topic_id, {}, rack_id="r"), "general")
        http(servers, "/v1/topics/orders/records", b'{"value": {"data": 1}}')
        counts = samples(servers, "ottla_request_phase_seconds_count", "protocol", "api", "phase")
        syncs = samples(servers, "ottla_fsync_seconds_count", "log")
    slow = [line for line in lines if line["event"] == "request.slow" and line.get("topic") == "orders"]
    logged = {(line["protocol"], line["api"], line["client"].partition(" ")[0].partition("/")[0]) for line in slow}
    assert logged >= {
        *(("kafka", api, client) for api in ("produce", "fetch") for client in ("fast", "general")),
        ("sdk", "produce", "Ottla"),
        ("http", "POST:/v1/topics/{topic}/records", "Python-urllib"),
    }
    assert {(line["user"], line["host"]) for line in slow if line["protocol"] != "node"} == {
        ("User:ANONYMOUS", "127.0.0.1")
    }
    for phase in ("queue", "local", "remote", "send", "total"):
        assert (counts["kafka", "produce", phase], counts["kafka", "fetch", phase]) == (2, 2)
    assert ("http", "GET:/v1/stream", "total") not in counts, "a stream is no slow request"
    assert syncs["partitions"] >= 4, "each of the four writes has waited for a sync"
