"""The brokers that the clients use: our nodes, or those of Apache Kafka."""

import asyncio
import contextlib
import itertools
import os
import threading
import time
from collections.abc import Collection, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.processes.harness import Cluster

from .clients.python_worker import settings_of
from .login import SECURED, logged_in, logged_out, secret_in
from .oracle import ApacheKafka

T = TypeVar("T")
_numbers = itertools.count()
SOON_FORGOTTEN_MS = 1_000
"""The time after which the brokers of a ``forgetful`` target forget a silent producer."""
TRIES = 300
LONG_SESSION = "broker.session.timeout.ms=30000"
"""A slow node keeps its leaderships. A killed one is still fenced at once, because its port refuses connections."""


class Target:
    """A cluster of three nodes, and the changes that a case can make to it."""

    ours: bool
    servers: str
    login: dict[str, str] | None = None
    """The login for a cluster that checks permissions: user, password, and ca, a file with the certificate."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.kills = 0
        self.names: list[str] = []  # all that ``name`` has returned

    @property
    def librdkafka(self) -> dict[str, str]:
        """Return the settings with which confluent-kafka reaches the cluster."""
        return {"bootstrap.servers": self.servers, **({} if self.login is None else settings_of(self.login))}

    @property
    def java(self) -> dict[str, str]:
        """Return the same for Java's clients, with underscores in place of dots."""
        found = {"bootstrap_servers": self.servers}
        if self.login is not None:
            module = "org.apache.kafka.common.security.scram.ScramLoginModule"
            found |= {
                "security_protocol": "SASL_SSL",
                "ssl_truststore_type": "PEM",
                "ssl_truststore_location": self.login["ca"],
                "sasl_mechanism": "SCRAM-SHA-512",
                "sasl_jaas_config": '{} required username="{user}" password="{password}";'.format(module, **self.login),
            }
        return found

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine in the loop that started the nodes, because only that loop notices their ends."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def name(self, what: str = "t") -> str:
        """Return a name that nothing else uses."""
        self.names.append(f"{what}-{os.getpid()}-{next(_numbers)}")
        return self.names[-1]

    def delete_topics(self, names: Collection[str]) -> None:
        """Delete those of these topics that exist, so that later restarts of nodes have less to do."""

    def check_nodes(self) -> None:
        """Fail with the errors in a node's log if it has ended. It is started again, so that later cases can pass."""

    def topic(self, partitions: int = 2, replicas: int = 3, name: str | None = None, **configs: Any) -> str:
        """Create a new topic without any of the tested clients, and return its name."""
        name = name or self.name()
        self._make(name, partitions, replicas, {key.replace("_", "."): str(value) for key, value in configs.items()})
        return name

    def until_known(self, topic: str) -> None:
        """Wait until each living broker knows a topic. The response to its creation does not wait for all of them.

        librdkafka asks any broker, and not only its bootstrap server.
        """
        schema = request_class(ApiKey.METADATA, 4)
        request = schema(topics=(inner(schema, "topics")(name=topic),), allow_auto_topic_creation=False)
        for server in self.servers.split(","):
            while not _knows(server, request):
                time.sleep(0.05)

    def leader(self, topic: str) -> int:
        """Return the leader of the topic's first partition."""
        raise NotImplementedError

    def kill(self, number: int) -> None:
        """End a node with kill -9."""
        raise NotImplementedError

    def bring_back(self, number: int) -> None:
        """Start a node again, and wait until it serves clients, because the next case needs three."""
        raise NotImplementedError

    def _make(self, topic: str, partitions: int, replicas: int, configs: dict[str, str]) -> None:
        raise NotImplementedError


class OurTarget(Target):
    """Three processes of `ottla start`."""

    ours = True

    def __init__(self, cluster: Cluster, loop: asyncio.AbstractEventLoop, login: dict[str, str] | None = None) -> None:
        super().__init__(loop)
        self.cluster = cluster
        self.login = login
        self.servers = cluster.kafka_servers
        with sync.connect(cluster.servers) as client:  # as in Apache Kafka's settings: cases write old timestamps
            client.admin.alter_broker_config(None, {"log.retention.ms": -1})
        # A node loads most handlers for its first request. On a busy machine that would use up a client's timeout.
        first = request_class(ApiKey.DESCRIBE_CLUSTER, 0)(include_cluster_authorized_operations=False)
        for server in self.servers.split(","):
            with Raw(server) as connection:
                connection.ask(first)

    def leader(self, topic: str) -> int:
        alive = [node.address for node in self.cluster if node.running]
        with sync.connect(alive) as client:
            [found] = [each for each in client.admin.list_topics(current=True) if each.name == topic]
            return int(found.partitions[0].leader or 0)

    def kill(self, number: int) -> None:
        self.kills += 1
        self.run(self.cluster.node(number).kill())

    def bring_back(self, number: int) -> None:
        node = self.cluster.node(number)
        self.run(node.start())
        self.run(node.until_ready())
        self._send_leaders_home()

    def delete_topics(self, names: Collection[str]) -> None:
        with sync.connect(self.cluster.servers) as client:
            for topic in client.admin.list_topics(current=True):
                if topic.name in names:
                    client.admin.delete_topic(topic.name)

    def check_nodes(self) -> None:
        for node in self.cluster:
            if not node.running:
                lines = [line for line in node.log.splitlines() if '"level": "info"' not in line]
                self.bring_back(node.number)
                raise AssertionError("\n".join([f"node {node.number} has ended:", *lines[-20:]]))

    def _send_leaders_home(self) -> None:
        """Move leaders to their preferred nodes now, and not some seconds later in the middle of the next case.

        A client may learn then that its coordinator has moved, and not every call of every client asks again.
        """
        with sync.connect(self.cluster.servers) as client:
            for _ in range(TRIES):
                topics = client.admin.list_topics(current=True)
                away = [(t.name, p.partition) for t in topics for p in t.partitions if p.leader != p.replicas[0]]
                if not away:
                    return
                client.admin.elect_leaders(away)
                time.sleep(0.1)
        raise AssertionError(f"not led by their preferred replicas: {away}")

    def _make(self, topic: str, partitions: int, replicas: int, configs: dict[str, str]) -> None:
        with sync.connect(self.cluster.servers) as client:
            client.admin.create_topic(topic, partitions=partitions, replication=replicas, config=configs)
        self.until_known(topic)


class KafkaTarget(Target):
    """Three brokers of Apache Kafka, managed with librdkafka."""

    ours = False

    def __init__(self, cluster: ApacheKafka, loop: asyncio.AbstractEventLoop) -> None:
        from confluent_kafka.admin import AdminClient

        super().__init__(loop)
        self.cluster = cluster
        self.servers = cluster.kafka_servers
        self._admin = AdminClient({"bootstrap.servers": self.servers, "log_level": 0})

    def leader(self, topic: str) -> int:
        self.until_known(topic)  # a broker that was just started may not know it yet
        return int(self._admin.list_topics(topic, timeout=30).topics[topic].partitions[0].leader)

    def kill(self, number: int) -> None:
        self.kills += 1
        self.run(self.cluster.node(number).kill())

    def bring_back(self, number: int) -> None:
        self.run(self.cluster.node(number).start())
        self.run(self.cluster.node(number).until_ready())

    def _make(self, topic: str, partitions: int, replicas: int, configs: dict[str, str]) -> None:
        from confluent_kafka.admin import NewTopic

        [made] = self._admin.create_topics([NewTopic(topic, partitions, replicas, config=configs)]).values()
        made.result(60)
        self.until_known(topic)


def _knows(server: str, request: Any) -> bool:
    try:
        with Raw(server) as connection:
            [topic] = connection.ask(request).topics
    except ConnectionRefusedError:  # it was killed
        return True
    return not topic.error_code and all(partition.leader_id >= 0 for partition in topic.partitions)


async def until_leading(cluster: Cluster, number: int) -> None:
    """Restart the quorum's leader until this node leads."""
    for _ in range(TRIES):
        leader = cluster.node(number).describe()["quorum_leader"]
        if leader == number:
            return
        if leader is not None:
            await cluster.node(leader).stop()
            await cluster.node(leader).start()
            await cluster.node(leader).until_ready()
    raise AssertionError(f"node {number} never leads the quorum")


@contextmanager
def running(
    directory: Path,
    kafka_jars: Path | None,
    *,
    forgetful: bool = False,
    hidden: bool = False,
    settings: Mapping[str, object] | None = None,
    of_kafka: Mapping[str, object] | None = None,
) -> Iterator[Target]:
    """Start our nodes, or Apache Kafka if ``kafka_jars`` is the directory of its jars.

    ``forgetful`` brokers soon forget silent producers. If one is ``hidden``, node 3 leads the quorum and serves no
    Kafka clients, which is impossible with Apache Kafka. Each node gets the ``settings``, and Apache Kafka also
    ``of_kafka``.
    """
    more = {"log.cleaner.backoff.ms": 500, **(settings or {})}
    if forgetful:
        more["producer.id.expiration.ms"] = SOON_FORGOTTEN_MS
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    cluster: Cluster | ApacheKafka
    if kafka_jars is None:
        flags = [word for name, value in more.items() for word in ("--set", f"{name}={value}")]
        flags += ["--set", LONG_SESSION]
        if SECURED:
            flags += ["--secret-file", str(secret_in(directory))]
        cluster = Cluster(directory, 3, *flags, kafka=True, racks=True)
        if hidden:
            cluster.node(3).kafka_port = None
    else:
        more |= {"producer.id.expiration.check.interval.ms": 500} if forgetful else {}
        lines = (f"{name}={value}" for name, value in {**more, **(of_kafka or {})}.items())
        cluster = ApacheKafka(directory, kafka_jars, more="\n".join(lines))
    try:
        asyncio.run_coroutine_threadsafe(cluster.start(), loop).result()
        if hidden and isinstance(cluster, Cluster):
            # kafkajs waits until it sees the leader of a new topic
            with logged_out(), sync.connect(cluster.servers) as client:
                client.admin.drain_node(3)
            asyncio.run_coroutine_threadsafe(until_leading(cluster, 3), loop).result()
        with contextlib.ExitStack() as stack:
            if isinstance(cluster, Cluster):
                login = stack.enter_context(logged_in(cluster, directory)) if SECURED else None
                yield OurTarget(cluster, loop, login)
            else:
                yield KafkaTarget(cluster, loop)
    finally:
        asyncio.run_coroutine_threadsafe(cluster.__aexit__(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
