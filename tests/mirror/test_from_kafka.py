"""A move from Apache Kafka and back, with the commands of the guide. confluent-kafka is the judge."""

import asyncio
import base64
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ottla.cli.mirror import changes
from ottla.client import connect
from ottla.client.reports.mirrors import describe_mirrors
from ottla.client.testing import cluster
from ottla.common.randomness import SystemRandomSource
from ottla.common.tasks import cancel_and_wait
from ottla.mirror import process, readers
from ottla.mirror.implicit_access import ALLOW_EVERYONE
from ottla.mirror.kafka_client import SourceLoginFailed
from ottla.mirror.settings import LoginSettings, MirrorSettings
from ottla.mirror.source import SourceCluster
from ottla.mirror.way_back import _commit
from ottla.protocol.mirror_state import GroupPosition
from tests.compatibility.oracle import ApacheKafka
from tests.connect.connectors.kafka.foreign_cluster import ALONE, confluent
from tests.helpers.polling import until
from tests.helpers.ports import free_ports
from tests.processes.harness import ottla

pytestmark = pytest.mark.real_system

PASSWORD = "the mirror's pässword"
SECURED = """
listeners=PLAINTEXT://127.0.0.1:{plain},SASL://127.0.0.1:{sasl},CONTROLLER://127.0.0.1:{quorum}
advertised.listeners=PLAINTEXT://127.0.0.1:{plain},SASL://127.0.0.1:{sasl}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512,OAUTHBEARER
listener.name.sasl.plain.sasl.jaas.config={security}.plain.PlainLoginModule required user_mirror="plain-password";
listener.name.sasl.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;
listener.name.sasl.oauthbearer.sasl.jaas.config={security}.oauthbearer.OAuthBearerLoginModule required \
    unsecuredLoginStringClaim_sub="broker";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
transaction.state.log.num.partitions=1
offsets.topic.num.partitions=2
"""
TOPICS = {"orders": {"retention.ms": "-1"}, "state": {"cleanup.policy": "compact", "segment.ms": "100"}}


@pytest.fixture
async def kafka(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[tuple[str, str]]:
    """The addresses of a broker: one for its administrator, and one that needs a login."""
    if (jars := os.environ.get("TESTS_KAFKA_JARS")) is None:
        pytest.skip("Apache Kafka is not installed")
    brokers = ApacheKafka(tmp_path / "kafka", Path(jars), size=1, more=ALONE)
    path, (sasl,) = brokers.node(1).directory / "server.properties", free_ports(1)
    quorum = path.read_text().partition("CONTROLLER://127.0.0.1:")[2].split()[0]
    more = SECURED.format(
        plain=brokers.node(1).port, sasl=sasl, quorum=quorum, security="org.apache.kafka.common.security"
    )
    path.write_text(f"{path.read_text()}{more}{ALLOW_EVERYONE}={getattr(request, 'param', 'false')}\n")
    await brokers.start()
    yield brokers.kafka_servers, f"127.0.0.1:{sasl}"
    await brokers.__aexit__()


def done(futures: dict) -> list:
    return [each.result() for each in futures.values()]


def grant(servers: str, *permissions: str) -> None:
    from confluent_kafka.admin import AclBinding, AdminClient

    admin, bindings = AdminClient({"bootstrap.servers": servers}), []
    for operation, kind, name in map(str.split, permissions):
        bindings.append(AclBinding(kind, name, "LITERAL", "User:mirror", "*", operation, "ALLOW"))
    done(admin.create_acls(bindings))


def prepare(servers: str) -> None:
    from confluent_kafka.admin import (
        AdminClient,
        NewTopic,
        ScramCredentialInfo,
        ScramMechanism,
        UserScramCredentialUpsertion,
    )

    admin = AdminClient({"bootstrap.servers": servers})
    done(admin.create_topics([NewTopic(name, 2, 1, config=config) for name, config in TOPICS.items()]))
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
    users = [UserScramCredentialUpsertion(name, scram, PASSWORD.encode()) for name in ("mirror", "billing")]
    done(admin.alter_user_scram_credentials(users))
    write(servers, range(30))
    done(admin.delete_records([confluent.TopicPartition("orders", 1, 4)]))


def write(servers: str, numbers: range) -> None:
    """Write a transaction for each number, and abort every third one."""
    settings = {"bootstrap.servers": servers, "transactional.id": "t", "compression.type": "lz4", "log_level": 0}
    producer = confluent.Producer(settings)
    producer.init_transactions()
    for number in numbers:
        producer.begin_transaction()
        for topic in TOPICS:
            for key in (b"k%d" % (number % 3), b"k%d" % number):
                about = {"partition": number % 2, "timestamp": 1_000 + number, "headers": [("h", b"x"), ("h", None)]}
                producer.produce(topic, b"%d" % number, key, **about)
        producer.flush()
        (producer.abort_transaction if number % 3 == 2 else producer.commit_transaction)()


def read(servers: str, topic: str, group: str | None = None) -> list[tuple]:
    """Return the committed records from the start, or from the offsets of a group."""
    settings = {"bootstrap.servers": servers, "group.id": group or "judge", "enable.auto.commit": False}
    consumer = confluent.Consumer(settings | {"enable.partition.eof": True, "auto.offset.reset": "earliest"})
    with closing(consumer):
        consumer.assign([confluent.TopicPartition(topic, number) for number in range(2)])
        records, ended = [], set()
        while len(ended) < 2:
            each = consumer.poll(30)
            assert each is not None
            if each.error():
                assert each.error().code() == confluent.KafkaError._PARTITION_EOF
                ended.add(each.partition())
            else:
                records.append(
                    (each.partition(), each.offset(), each.key(), each.value(), each.timestamp(), each.headers())
                )
    return sorted(records)


def newest(records: list[tuple]) -> dict:
    return {(each[0], each[2]): each for each in records}


def without_offsets(records: list[tuple]) -> list[tuple]:
    return [(each[0], *each[2:]) for each in records]


async def source_progress(servers: str) -> dict:
    with closing(SourceCluster(MirrorSettings(source=servers), SystemRandomSource())) as source:
        await source.refresh()
        groups = await source.groups()
        found = await source.progress(groups, await source.coordinators(each.group_id for each in groups))
        return {group: {(each.partition, each.offset) for each in some} for group, some in found.items()}


async def commit(servers: str, group: str, group_type: str, *offsets: int) -> None:
    with closing(SourceCluster(MirrorSettings(source=servers), SystemRandomSource())) as source:
        await source.refresh()
        progress = [GroupPosition("orders", number, offset) for number, offset in enumerate(offsets)]

        async def is_committed() -> bool:
            try:
                await _commit(source, group, group_type, progress)
            except Exception as error:
                if not error.retriable:
                    raise
                return False
            return True

        await until(is_committed, interval_s=0.2)


async def check_logins(address: str, directory: Path) -> None:
    def part(document: dict) -> str:
        return base64.urlsafe_b64encode(json.dumps(document).encode()).decode().rstrip("=")

    token = f"{part({'alg': 'none'})}.{part({'sub': 'mirror', 'iat': 1, 'exp': 2**32})}."
    for mechanism, secret in (("PLAIN", "plain-password"), ("SCRAM-SHA-512", PASSWORD), ("OAUTHBEARER", token)):
        file = directory / "secret"
        names = {"token_file": str(file)} if secret == token else {"user": "mirror", "password_file": str(file)}
        settings = MirrorSettings(source=address, login=LoginSettings(mechanism, **names))
        file.write_text("wrong\n")
        with closing(SourceCluster(settings, SystemRandomSource())) as source:
            with pytest.raises(SourceLoginFailed):
                await source.refresh()
            file.write_text(f"{secret}\n")
            await source.refresh()


def limit_batches(servers: str) -> None:
    """Let Kafka accept each record of a return, but not all in one batch."""
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

    entry = ConfigEntry("max.message.bytes", "170", incremental_operation=AlterConfigOpType.SET)
    admin = AdminClient({"bootstrap.servers": servers})
    done(admin.incremental_alter_configs([ConfigResource("topic", "orders", incremental_configs=[entry])]))


def create_topic(servers: str, name: str) -> None:
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": servers})
    done(admin.create_topics([NewTopic(name, 1, 1)]))


def forgotten_producer(servers: str) -> None:
    producer = confluent.Producer({"bootstrap.servers": servers})
    producer.produce("orders", b"forgotten", partition=0)
    assert not producer.flush(30)


@pytest.mark.nightly
async def test_a_move_keeps_all_offsets_and_the_way_back_repeats_no_record(
    kafka: tuple[str, str], tmp_path: Path
) -> None:
    old, secured = kafka
    await asyncio.to_thread(prepare, old)
    await commit(old, "billing", "classic", 9, 7)
    await commit(old, "workers", "share", 3, 6)
    grant(old, "READ TOPIC *", "DESCRIBE_CONFIGS TOPIC *", "DESCRIBE BROKER kafka-cluster")
    await check_logins(secured, tmp_path)
    (tmp_path / "password").write_text(PASSWORD)
    file = tmp_path / "mirror.toml"
    file.write_text(
        f'from = "{secured}"\n[login]\nmechanism = "scram-sha-512"\nuser = "mirror"\npassword_file = "password"\n'
    )
    with cluster(kafka=True, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as servers:
        new, option = servers.kafka_servers[0], ("--servers", ",".join(servers))

        def mirror(*words: str) -> subprocess.CompletedProcess[str]:
            return ottla("mirror", *words, *option)

        command = [sys.executable, "-m", "ottla.cli.main", "mirror", "run", str(file), "--insecure", *option]
        running = await asyncio.create_subprocess_exec(*command)
        try:
            await asyncio.to_thread(write, old, range(30, 45))
            await until(lambda: "Its last cut" in mirror("show").stdout, interval_s=1)
            refused = await asyncio.to_thread(mirror, "promote", "-y")
            assert refused.returncode == 1
            assert "offsets of the groups billing, workers" in refused.stderr
            assert "The quotas are not copied" in refused.stderr
            grant(old, "DESCRIBE GROUP *", "DESCRIBE_CONFIGS GROUP *", "DESCRIBE_CONFIGS BROKER kafka-cluster")
            promoted = await asyncio.to_thread(mirror, "promote", "-y")
            assert promoted.returncode == 0, promoted.stderr
            assert "Promoted 2 topics with 2 groups" in promoted.stderr
            assert "these users are missing here: billing." in promoted.stderr
            assert ALLOW_EVERYONE not in promoted.stderr
        finally:
            running.kill()
            await running.wait()
        assert read(new, "orders") == read(old, "orders")
        assert newest(read(new, "state")) == newest(read(old, "state")), "each cluster compacts by itself"
        assert read(new, "orders", "billing") == read(old, "orders", "billing")
        assert await source_progress(new) == {"billing": {(0, 9), (1, 7)}, "workers": {(0, 3), (1, 6)}}

        await asyncio.to_thread(write, new, range(45, 60))
        last = [max(each[1] for each in read(new, "orders") if each[0] == number) for number in range(2)]
        await commit(new, "billing", "classic", *last)
        await commit(new, "workers", "share", last[0], 6)
        async with connect(servers) as client:
            await client.admin.create_topic("only-here", 1)
        refused = await asyncio.to_thread(mirror, "return", str(file), "-y")
        assert "does not let the mirror's user write to orders, state." in refused.stderr
        grant(old, "WRITE TOPIC *", "READ GROUP *")
        await asyncio.to_thread(forgotten_producer, old)
        refused = await asyncio.to_thread(mirror, "return", str(file), "-y")
        assert "only Kafka has the offsets" in refused.stderr
        await asyncio.to_thread(limit_batches, old)
        await asyncio.to_thread(create_topic, old, "trimmed")
        async with connect(servers) as client, client.producer() as producer:
            await client.admin.create_topic("trimmed", 1)
            await producer.send("trimmed", b"deleted before the return")
            await client.admin.delete_records("trimmed", {0: None})
        for is_first in (True, False):
            returned = await asyncio.to_thread(mirror, "return", str(file), "--append", "-y")
            assert "these topics stay here, because Kafka lacks them: only-here" in returned.stderr
            assert ("The offsets 0 to 0 of trimmed-0 were already deleted" in returned.stderr) == is_first
        in_kafka = read(old, "orders")
        known = [each for each in in_kafka if b"forgotten" not in each]
        assert len(known) == len(in_kafka) - 1
        assert without_offsets(known) == without_offsets(read(new, "orders"))
        unread = read(old, "orders", "billing")
        assert without_offsets(unread) == without_offsets(read(new, "orders", "billing"))
        assert (await source_progress(old))["workers"] == {(0, unread[0][1]), (1, 6)}


@pytest.mark.nightly
@pytest.mark.parametrize("kafka", ["true"], indirect=True)
async def test_one_team_leaves_a_kafka_without_acls_and_returns(kafka, tmp_path: Path, monkeypatch) -> None:
    from confluent_kafka.admin import (
        AclBinding,
        AclOperation,
        AclPermissionType,
        AdminClient,
        ResourcePatternType,
        ResourceType,
    )
    from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

    monkeypatch.setattr(readers, "INTERVAL_S", 0)
    monkeypatch.setattr(process, "SETTINGS_S", 0)
    old, secured = kafka
    await asyncio.to_thread(prepare, old)
    await commit(old, "nightly", "classic", 6, 6)
    await commit(old, "workers", "share", 6, 6)
    for name in ("__amazon_msk_canary", "connect-offsets"):
        create_topic(old, name)
    (tmp_path / "password").write_text("plain-password")
    login = LoginSettings("PLAIN", "mirror", str(tmp_path / "password"))
    with cluster() as registry, cluster(kafka=True, offsets_topic_num_partitions=1) as servers, ExitStack() as opened:
        urls = [f"http://{next(iter(each))}" for each in (registry, servers)]
        theirs, ours = (opened.enter_context(SchemaRegistryClient({"url": url})) for url in urls)
        async with connect(servers) as client:
            members = []

            async def shown() -> str:
                for each in members:
                    each.poll(0)
                return str(await describe_mirrors(client))

            running = asyncio.create_task(
                process.run(client, MirrorSettings(secured, login=login, registry=urls[0], insecure=True))
            )
            try:
                await until(shown, accept=lambda text: f"{ALLOW_EVERYONE}=true" in text, interval_s=0.5)
                assert [each.topic for each in (await describe_mirrors(client))[0].topics] == ["orders", "state"]
                acl = AclBinding(
                    ResourceType.TOPIC,
                    "hr.",
                    ResourcePatternType.PREFIXED,
                    "User:hr",
                    "*",
                    AclOperation.READ,
                    AclPermissionType.ALLOW,
                )
                admin = AdminClient({"bootstrap.servers": old})
                admin.create_acls([acl])[acl].result(60)
                await until(shown, accept=lambda text: "has ACLs for hr., which" in text, interval_s=0.5)
                await changes.promote(client, None, "orders", is_forced=False, yes=True)

                number = theirs.register_schema("orders-value", Schema('"long"'))
                await until(lambda: ours.get_subjects() == ["orders-value"], interval_s=0.5)
                assert ours.register_schema("orders-value", Schema('"long"')) == number

                await commit(old, "nightly", "classic", 9, 6)
                await commit(old, "workers", "share", 9, 6)
                for protocol in ("classic", "consumer"):  # they have no offsets
                    settings = {"bootstrap.servers": old, "group.id": protocol, "group.protocol": protocol}
                    members.append(opened.enter_context(closing(confluent.Consumer(settings))))
                    members[-1].subscribe(["orders"])
                await until(shown, accept=lambda text: "classic, consumer, nightly, workers." in text, interval_s=0.5)
                await commit(servers.kafka_servers[0], "nightly", "classic", 6, 12)
                await changes.go_back(client, None, None, old, "orders", appends=False, yes=True)
            finally:
                await cancel_and_wait(running)
    progress = await source_progress(old)
    assert (progress["nightly"], progress["workers"]) == ({(0, 9), (1, 12)}, {(0, 9), (1, 6)})
