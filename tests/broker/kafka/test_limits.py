"""Too many, silent and slow connections are closed, and others do not notice them."""

import resource
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from structlog.testing import capture_logs

from ottla.broker.kafka.versions import ApiKey
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.examples import examples
from tests.helpers.polling import wait_until

from .kio_bytes import frame_of, inner, read_response, request_class, split_header
from .node import Raw

pytestmark = pytest.mark.slow

MANY = examples(10_000, quick=2_000)
SERVED = 300


@pytest.fixture
def small() -> Iterator[LocalCluster]:
    with cluster(kafka=True, connections_max=SERVED, handshake_timeout_ms=60_000) as running:
        yield running


def ask(connection: Raw) -> None:
    assert connection.ask(request_class(ApiKey.API_VERSIONS, 0)()).error_code == 0


def test_thousands_of_silent_connections_are_refused_above_the_limit_and_the_rest_is_served(
    small: LocalCluster,
) -> None:
    """The test opens as many at once as this process may have files."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    at_once = min(MANY, files // 2 - 2 * SERVED)
    host, port = small.kafka_servers[0].split(":")
    with Raw(small.kafka_servers[0]) as early:
        ask(early)
        made = 0
        while made < MANY:
            silent = [socket.create_connection((host, int(port)), timeout=30) for _ in range(min(at_once, MANY - made))]
            made += len(silent)
            refused = sum(_is_closed(each) for each in silent[SERVED:])
            assert refused == len(silent[SERVED:])
            ask(early)
            for each in silent:
                each.close()
        ask(early)
    _until_served(small)


def _is_closed(connection: socket.socket) -> bool:
    try:
        return connection.recv(1) == b""
    except ConnectionResetError:
        return True


def _until_served(small: LocalCluster) -> None:
    """Wait until the node has noticed that other connections have ended, so that there is room again."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            with Raw(small.kafka_servers[0]) as late:
                ask(late)
                return
        except AssertionError, ConnectionError:
            continue
    raise AssertionError("nobody is served any more")


def _served(running: LocalCluster) -> Raw:
    """Return a connection that has got a response. On a busy machine, a short handshake timeout may close some."""

    def connect() -> Raw | None:
        connection = Raw(running.kafka_servers[0])
        with suppress(ConnectionError):
            if connection.is_served():
                return connection
        connection.close()
        return None

    return wait_until(connect)


def test_a_client_that_sends_nothing_or_a_partial_frame_is_disconnected() -> None:
    with cluster(kafka=True, handshake_timeout_ms=200, stream_send_timeout_ms=200) as running:
        with Raw(running.kafka_servers[0]) as silent, Raw(running.kafka_servers[0]) as slow:
            slow.write(struct.pack(">i", 100) + b"half")
            assert silent.receive() is None
            assert slow.receive() is None
        with _served(running) as known:
            known.write(struct.pack(">i", 100) + b"half")
            assert known.receive() is None


def test_one_that_has_spoken_may_be_silent_until_it_is_idle_for_too_long() -> None:
    with (
        cluster(kafka=True, handshake_timeout_ms=100) as running,
        _served(running) as known,
        Raw(running.kafka_servers[0]) as silent,
    ):
        assert silent.receive() is None
        ask(known)
    with (
        cluster(kafka=True, handshake_timeout_ms=600_000, connections_max_idle_ms=100) as running,
        Raw(running.kafka_servers[0]) as known,
    ):
        ask(known)
        assert known.receive() is None


def test_a_large_request_of_another_kind_than_produce_is_refused() -> None:
    with (
        capture_logs() as logs,
        cluster(kafka=True, kafka_request_bytes_max=1_000) as running,
        Raw(running.kafka_servers[0]) as connection,
    ):
        assert code_of_large(connection, request_class(ApiKey.API_VERSIONS, 0)()) == 42
        beat = request_class(ApiKey.HEARTBEAT, 4)(group_id="g", generation_id=1, member_id="m")
        assert code_of_large(connection, beat) == 42
        ask(connection)
        schema = request_class(ApiKey.DESCRIBE_CONFIGS, 1)
        named = inner(schema, "resources")(resource_type=2, resource_name="t", configuration_keys=None)
        connection.send(frame_of(schema(resources=(named,))) + bytes(2_000))
        response = connection.receive()
        assert response is not None
        [result] = read_response(
            ApiKey.DESCRIBE_CONFIGS, 1, split_header(ApiKey.DESCRIBE_CONFIGS, 1, response)[1]
        ).results
        assert (result.resource_name, result.error_code) == ("t", 42)
        connection.send(frame_of(schema(resources=())) + bytes(2_000))
        assert connection.receive() is None, "its response has a field for an error only in what the request names"
    [event] = [each for each in logs if each["event"] == "kafka.hung_up"]
    assert event["why"].startswith("DESCRIBE_CONFIGS: it has ")
    assert event["why"].endswith("kafka.request.bytes.max is 1000")
    assert (event["client"], event["host"]) == ("test", "127.0.0.1")


def code_of_large(connection: Raw, entity: Any) -> int:
    connection.send(frame_of(entity) + bytes(2_000))
    response = connection.receive()
    assert response is not None
    key, version = ApiKey(entity.__api_key__), entity.__version__
    return int(read_response(key, version, split_header(key, version, response)[1]).error_code)


def test_a_client_that_reads_no_responses_is_dropped_and_blocks_no_other() -> None:
    with cluster(kafka=True, stream_send_timeout_ms=500) as running:
        host, port = running.kafka_servers[0].split(":")
        greedy = socket.create_connection((host, int(port)), timeout=30)
        frame = frame_of(request_class(ApiKey.API_VERSIONS, 0)())
        ended = threading.Event()

        def pour() -> None:
            try:
                while True:
                    greedy.sendall(struct.pack(">i", len(frame)) + frame)
            except TimeoutError:
                pass  # the connection is left open
            except OSError:
                ended.set()

        threading.Thread(target=pour, daemon=True).start()
        with Raw(running.kafka_servers[0]) as other:
            wait_until(lambda: ask(other) or ended.is_set(), "the greedy client is dropped", interval_s=0.05)
        greedy.close()
