"""A node that requires a login, and connections to its Kafka port."""

from collections.abc import Iterator

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .examples import TOPIC
from .kio_bytes import request_class
from .node import Raw


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, offsets_topic_num_partitions=1, secret_file=str(file)) as running:
        with sync.connect(running) as client:
            for name in (TOPIC, "other"):
                client.admin.create_topic(name, partitions=1)
            client.admin.add_user("nobody", "secret")
            client.admin.add_user("a", "secret")
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.grant("a", "produce", TOPIC)
            client.admin.grant("a", "consume", TOPIC, groups="g")
            client.admin.revoke("a", "create", f"topic:{TOPIC}")
            client.admin.set_security_mode("on")
        yield running


def as_admin(servers: LocalCluster) -> sync.Client:
    return sync.connect(servers, user="admin", password="secret")


def connected(servers: LocalCluster, name: str) -> Raw:
    raw = Raw(servers.kafka_servers[0])
    assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
    login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0{name}\0secret".encode())
    assert raw.ask(login).error_code == 0
    return raw
