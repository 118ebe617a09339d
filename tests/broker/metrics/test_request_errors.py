"""``ottla_request_errors_total`` rises by exactly the errors that clients find in their responses."""

import base64
import json
import random
import struct
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from dataclasses import fields, is_dataclass, replace
from datetime import timedelta
from typing import get_args

import aiohttp
import msgspec
import pytest
from kio.schema.errors import ErrorCode as KafkaError

from ottla.broker.kafka.versions import OF_LOGINS, SUPPORTED_VERSIONS, ApiKey
from ottla.broker.metrics.request_metrics import errors_in
from ottla.broker.metrics.request_timing import error_name
from ottla.client import sync
from ottla.client.client import connect
from ottla.client.testing import cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.frames import PREFIX, decode_response, encode_frame
from ottla.protocol.nodes import DescribeNodeRequest
from ottla.protocol.produce import ProducePartition, ProduceRequest
from ottla.protocol.requests import Request, Response
from ottla.protocol.schemas import SchemasResponse
from tests.log.builders import batch
from tests.released.typed_messages import Channel, examples

from ..kafka.both_paths import create, fetch, produce
from ..kafka.examples import TOPIC, example
from ..kafka.kio_bytes import frame_of, inner, read_response, request_class, split_header
from ..kafka.node import Raw
from ..kafka.secured_node import connected
from ..security.sample_requests import sample
from .scraping import http, samples

pytestmark = pytest.mark.slow

SETTINGS = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}


@pytest.fixture(scope="module")
def opened():
    with cluster(kafka=True, **SETTINGS) as running:
        create(running, TOPIC)
        create(running, "small", config={"max.message.bytes": 1000})
        yield running


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file), **SETTINGS) as running:
        create(running, TOPIC)
        with sync.connect(running) as client:
            client.admin.add_user("nobody", "secret")
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.set_security_mode("on")
        running.user = "admin"
        yield running


@contextmanager
def counted_exactly(servers):
    """Yield a Counter for the errors that the block finds. The node must count these and no others."""
    before, found = samples(servers, "ottla_request_errors_total", "error"), Counter()
    yield found
    assert samples(servers, "ottla_request_errors_total", "error") - before == found


# --- Kafka's protocol ------------------------------------------------------------------------------------------------


def kafka_errors(decoded):
    """Return Kafka's names of all errors in a response that kio has decoded."""
    if isinstance(decoded, tuple):
        return [name for each in decoded for name in kafka_errors(each)]
    values = {each.name: getattr(decoded, each.name) for each in fields(decoded)} if is_dataclass(decoded) else {}
    own = [KafkaError(value).name.upper() for name, value in values.items() if name.endswith("error_code") and value]
    return own + kafka_errors(tuple(values.values())) if values else []


@pytest.mark.parametrize("key", [key for key in SUPPORTED_VERSIONS if key not in OF_LOGINS], ids=lambda key: key.name)
@pytest.mark.parametrize("mode", ["opened", "secured"])
def test_every_kafka_request(request, mode, key):
    servers, rng = request.getfixturevalue(mode), random.Random(key)
    with counted_exactly(servers) as found:
        for version in {SUPPORTED_VERSIONS[key].oldest, SUPPORTED_VERSIONS[key].newest}:
            for _ in range(4):
                entity = example(request_class(key, version), rng)
                if key is ApiKey.PRODUCE and entity.acks == 0:
                    continue
                if key is ApiKey.JOIN_GROUP:  # it would wait for other members
                    entity = replace(entity, session_timeout=timedelta(milliseconds=1))
                with Raw(servers.kafka_servers[0]) if mode == "opened" else connected(servers, "nobody") as raw:
                    raw.send(frame_of(entity))
                    if (response := raw.receive()) is not None:
                        found.update(kafka_errors(read_response(key, version, split_header(key, version, response)[1])))


@pytest.mark.parametrize("how", [{}, {"version": 8}, {"acks": 1}], ids=["fast path", "old version", "acks=1"])
def test_a_refused_batch(opened, how):
    with counted_exactly(opened) as found, Raw(opened.kafka_servers[0]) as raw:
        found.update(kafka_errors(raw.ask(produce("small", batch(value=b"x" * 5000), **how))))
        found.update(kafka_errors(raw.ask(produce("small", batch(), **how))))
    assert found == {"MESSAGE_TOO_LARGE": 1}


def test_a_refused_batch_without_a_response(opened):
    with counted_exactly(opened) as found, Raw(opened.kafka_servers[0]) as raw:
        raw.send(frame_of(produce("small", batch(value=b"x" * 5000), acks=0)))
        assert raw.receive() is None
        found["MESSAGE_TOO_LARGE"] = 1


def test_each_partition_of_a_fetch_counts(opened):
    topic_id = create(opened, "empty")
    wanted = {"fetch_offset": 99}, {"partition": 1, "fetch_offset": 99}, {"partition": 2}, {"partition": 999}
    with counted_exactly(opened) as found, Raw(opened.kafka_servers[0]) as raw:
        found.update(kafka_errors(raw.ask(fetch(topic_id, *wanted))))
        found.update(kafka_errors(raw.ask(fetch(topic_id, {}, session_id=7, session_epoch=3))))
    assert found == {"OFFSET_OUT_OF_RANGE": 2, "UNKNOWN_TOPIC_OR_PARTITION": 1, "FETCH_SESSION_ID_NOT_FOUND": 1}
    by_request = samples(opened, "kafka_network_requestmetrics_errors_total", "request", "error", path="/metrics/kafka")
    by_api = samples(opened, "ottla_api_errors_total", "protocol", "api", "error")
    assert by_request["Fetch", "OFFSET_OUT_OF_RANGE"] == by_api["kafka", "fetch", "OFFSET_OUT_OF_RANGE"] >= 2


def test_refused_logins_and_versions(secured):
    with counted_exactly(secured) as found:
        with Raw(secured.kafka_servers[0]) as raw:
            raw.send(struct.pack(">hhi", ApiKey.API_VERSIONS, 99, 9) + b"\x00\x04test\x00\x00\x00")
            body = split_header(ApiKey.API_VERSIONS, 0, raw.receive())[1]
            found.update(kafka_errors(read_response(ApiKey.API_VERSIONS, 0, body)))
            found.update(kafka_errors(raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="GSSAPI"))))
        for mechanisms in ([], ["PLAIN"]):
            with Raw(secured.kafka_servers[0]) as raw:
                for mechanism in mechanisms:
                    raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism=mechanism))
                found.update(kafka_errors(raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0a\0b"))))
    names = "UNSUPPORTED_VERSION", "UNSUPPORTED_SASL_MECHANISM", "ILLEGAL_SASL_STATE", "SASL_AUTHENTICATION_FAILED"
    assert found == dict.fromkeys(names, 1)


def test_refusals_by_quotas():
    schema = request_class(ApiKey.CREATE_TOPICS, 7)
    with cluster(kafka=True) as servers:
        with sync.connect(servers) as client:
            client.admin.create_topic("t", partitions=1)
            client.admin.set_quota({"controller_mutation_rate": 0.01, "produce": 1}, user="*")
        with counted_exactly(servers) as found:
            for name in "ab":
                topic = inner(schema, "topics")(
                    name=name, num_partitions=2, replication_factor=1, assignments=(), configs=()
                )
                with Raw(servers.kafka_servers[0]) as raw:
                    found.update(kafka_errors(raw.ask(schema(topics=(topic,), timeout=timedelta(seconds=30)))))
            record = json.dumps({"value": {"data": "x" * 1000}}).encode()
            assert [http(servers, "/v1/topics/t/records", record)[0] for _ in range(2)] == [200, 429]
            found["QUOTA_EXCEEDED"] = 1
        assert found["THROTTLING_QUOTA_EXCEEDED"] == 1
        throttled = samples(servers, "ottla_request_phase_seconds_sum", "api", "phase")
        assert throttled["create_topics", "throttle"] == 2 * 10, "each response asks for the longest pause"


def test_errors_have_kafkas_names():
    assert all(error_name(error.value) == KafkaError(error.value).name.upper() for error in ErrorCode)
    assert error_name("OTTLA-INVALID-TOPIC") == "INVALID_TOPIC_EXCEPTION"


# --- the SDK's streams -----------------------------------------------------------------------------------------------


def sdk_errors(value):
    """Return the names of all errors in a message, from its values and not from its declared types."""
    if isinstance(value, ErrorCode):
        return [value.name] if value else []
    if isinstance(value, SchemasResponse):
        return [f"HTTP_{value.status}"] if value.status >= 400 else []
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.astuple(value)
    if isinstance(value, dict):
        value = tuple(value.values())
    return [name for each in value for name in sdk_errors(each)] if isinstance(value, tuple | list | frozenset) else []


def test_errors_are_found_in_every_field_of_every_response():
    responses = examples(Channel(Response)).values()
    assert sum(len(sdk_errors(response)) for response in responses) > 40
    for response in responses:
        assert list(map(error_name, errors_in(response))) == sdk_errors(response), type(response)


@asynccontextmanager
async def stream(servers, user=None):
    """Yield a function that sends frames, and returns the next response."""
    headers = {"Authorization": "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()} if user else {}
    url = f"http://{servers.servers[0]}/v1/stream"
    async with aiohttp.ClientSession() as session, session.ws_connect(url, headers=headers) as socket:

        async def ask(*frames):
            for frame in frames:
                await socket.send_bytes(frame)
            return decode_response(await socket.receive_bytes(timeout=30)).message

        yield ask


@pytest.mark.parametrize("kind", get_args(Request), ids=lambda kind: kind.__name__)
async def test_every_request_of_the_sdk_without_permissions(secured, kind):
    request = sample(kind)
    batches = [b"x" * each.size for each in request.partitions] if kind is ProduceRequest else []
    async with stream(secured, "nobody") as ask:
        with counted_exactly(secured) as found:
            found.update(sdk_errors(await ask(encode_frame(1, request, batches))))


async def test_refusals_of_the_sdks_handlers(opened):
    large = batch(value=b"x" * 5000)
    async with connect(opened.servers) as client:
        topic_id = (await client.admin.describe_topic("small")).topic_id
    targets = [ProducePartition(topic_id, number, len(large)) for number in (0, 1)]
    header = msgspec.msgpack.encode([3, ["no such request"]])
    async with stream(opened) as ask:
        with counted_exactly(opened) as found:
            found.update(sdk_errors(await ask(encode_frame(1, ProduceRequest(-1, 1000, targets[:1]), [large]))))
            found.update(sdk_errors(await ask(encode_frame(2, ProduceRequest(1, 1000, targets), [large, large]))))
            found.update(sdk_errors(await ask(PREFIX.pack(4 + len(header), len(header)) + header)))
            assert found == {"MESSAGE_TOO_LARGE": 3, "INVALID_REQUEST": 1}
            await ask(
                encode_frame(4, ProduceRequest(0, 0, targets[:1]), [large]), encode_frame(5, DescribeNodeRequest())
            )
            found["MESSAGE_TOO_LARGE"] += 1
            found.update(sdk_errors(await ask(b"no frame")))
            assert found["INVALID_REQUEST"] == 2


# --- HTTP ------------------------------------------------------------------------------------------------------------

LARGE = json.dumps({"value": {"data": "x" * 5000}}).encode()


@pytest.mark.parametrize(
    ("path", "body", "status", "errors"),
    [
        ("/v1/topics/small/records", b'{"value": {"data": 1}}', 200, {}),
        ("/v1/topics/small/records", LARGE, 413, {"MESSAGE_TOO_LARGE": 1}),
        ("/v1/topics/small/records", LARGE + b"\n" + LARGE, 413, {"MESSAGE_TOO_LARGE": 2}),
        ("/v3/clusters/-/topics/small/records", LARGE + b"\n" + LARGE, 200, {"MESSAGE_TOO_LARGE": 2}),
        ("/v1/topics/small/records", b"{", 400, {"INVALID_REQUEST": 1}),
        ("/v1/groups/no-such-group", None, 404, {"GROUP_ID_NOT_FOUND": 1}),
        ("/no-such-path", None, 404, {"NO_SUCH_PATH": 1}),
        ("/subjects/no-such-subject/versions", None, 404, {"HTTP_404": 1}),
    ],
    ids=lambda value: str(value)[:30],
)
def test_an_http_request_counts_once_although_the_node_passes_it_on(opened, path, body, status, errors):
    with counted_exactly(opened) as found:
        assert http(opened, path, body)[0] == status
        found.update(errors)


@pytest.mark.parametrize(
    ("user", "path", "error"),
    [
        (None, "/v1/groups", "AUTHENTICATION_FAILED"),
        ("nobody", "/metrics", "CLUSTER_AUTHORIZATION_FAILED"),
        ("nobody", f"/v1/topics/{TOPIC}/records", "TOPIC_AUTHORIZATION_FAILED"),
    ],
)
def test_http_requests_without_permission(secured, user, path, error):
    with counted_exactly(secured) as found:
        assert http(secured, path, user=user)[0] in (401, 403)
        found[error] = 1
