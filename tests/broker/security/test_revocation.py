"""A client that loses a permission or its account while it waits gets no more records."""

import asyncio
import contextlib
import http.client
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import AuthenticationFailed, NotAuthorized, OttlaError, sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.kio_bytes import frame_of, inner, read_response, request_class, split_header
from tests.broker.kafka.node import Raw

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file), offsets_topic_num_partitions=1) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=1)
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.set_security_mode("on")
        yield running


@pytest.fixture
def admin(servers: LocalCluster) -> Iterator[sync.Client]:
    """Connect as an admin, and add a user ``a`` who may read."""
    with sync.connect(servers, user="admin", password="secret") as client:
        client.admin.add_user("a", "secret")
        client.admin.grant("a", "consume", "orders", groups="g")
        yield client
        client.admin.revoke("a")
        with contextlib.suppress(OttlaError):
            client.admin.remove_user("a")


def revoke(admin: sync.Client) -> None:
    admin.admin.revoke("a", "read", "topic:orders")


def remove(admin: sync.Client) -> None:
    admin.admin.remove_user("a")


def waiting_fetch(servers: LocalCluster, polled: asyncio.Event) -> Raw:
    """Return a connection on which a fetch waits for a minute, unless it is woken."""
    raw = Raw(servers.kafka_servers[0])
    assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
    assert raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0a\0secret")).error_code == 0
    schema = request_class(ApiKey.FETCH, 11)
    partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    topics = (inner(schema, "topics")(topic="orders", partitions=(partition,)),)
    polled.clear()
    raw.send(frame_of(schema(max_wait=timedelta(minutes=1), min_bytes=1, topics=topics, forgotten_topics_data=())))
    while not polled.is_set():
        pass
    return raw


@pytest.mark.interpreted
def test_a_waiting_fetch_of_a_kafka_client_ends(
    servers: LocalCluster, admin: sync.Client, polled: asyncio.Event
) -> None:
    with waiting_fetch(servers, polled) as raw:
        revoke(admin)
        response = raw.receive()
        assert response is not None
        reply = read_response(ApiKey.FETCH, 11, split_header(ApiKey.FETCH, 11, response)[1])
        assert reply.responses[0].partitions[0].error_code == 29
    admin.admin.grant("a", "read", "topic:orders")
    with waiting_fetch(servers, polled) as raw:
        remove(admin)
        assert raw.receive() is None


@pytest.mark.parametrize(
    ("change", "error"), [(revoke, NotAuthorized), (remove, (AuthenticationFailed, NotAuthorized))]
)
@pytest.mark.parametrize("group", [None, "g"])
def test_a_reader_with_the_sdk_ends(
    servers: LocalCluster, admin: sync.Client, change: Callable[[sync.Client], None], error: Any, group: str | None
) -> None:
    with sync.connect(servers, user="a", password="secret") as client, ThreadPoolExecutor() as threads:
        options: dict[str, Any] = {} if group is None else {"group": group}
        with client.consumer("orders", **options) as consumer:
            reading = threads.submit(next, iter(consumer))
            change(admin)
            with pytest.raises(error):
                reading.result(30)


def rest_of(stream: Any) -> bytes:
    try:
        data: bytes = stream.read()
    except OSError, http.client.HTTPException:  # it was cut
        return b""
    return data


@pytest.mark.parametrize(
    ("change", "last"), [(revoke, b"OTTLA-TOPIC-AUTHORIZATION-FAILED"), (remove, b"OTTLA-AUTHENTICATION-FAILED")]
)
def test_a_stream_of_events_ends(
    servers: LocalCluster, admin: sync.Client, change: Callable[[sync.Client], None], last: bytes
) -> None:
    token = admin.admin.add_token("a", expires_s=600)
    headers = {"accept": "text/event-stream", "authorization": f"Bearer {token}"}
    url = f"http://{servers.servers[0]}/v1/topics/orders/records"
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=30) as stream:
        assert stream.headers["X-Accel-Buffering"] == "no", "or nginx holds the events back"
        stream.readline()
        change(admin)
        assert last in rest_of(stream)


def test_a_password_that_changes_while_all_nodes_die_is_old_or_new_everywhere(tmp_path: Any) -> None:
    file = tmp_path / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    file.chmod(0o600)
    with cluster(3, secret_file=str(file)) as servers, ThreadPoolExecutor() as threads:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "old", is_super=True)
            client.admin.set_security_mode("on")
        with sync.connect(servers, user="admin", password="old") as client:
            changing = threads.submit(client.admin.change_user, "admin", password="new")
            for node in (1, 2, 3):
                servers.kill(node)
        list(threads.map(servers.start, (1, 2, 3)))
        changing.exception(60)
        found = [[logs_in(address, password) for password in ("old", "new")] for address in servers.servers]
        assert found in ([[True, False]] * 3, [[False, True]] * 3)


def logs_in(address: str, password: str) -> bool:
    try:
        with sync.connect(address, user="admin", password=password) as client:
            client.admin.list_users()
    except AuthenticationFailed:
        return False
    return True
