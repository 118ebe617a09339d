"""The worker for kafka-python."""

import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import kafka
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.errors import BrokerResponseError, KafkaError, for_code

sys.path.insert(0, str(Path(__file__).parent))
from python_worker import Failed, Unsupported, decode, record, serve

POLL_MS = 2_000
"""Polls are never shorter. A member whose poll ends in the middle of a rebalance sends no more heartbeats."""


def check(call: Any) -> Any:
    try:
        return call()
    except BrokerResponseError as error:
        code = None if error.errno == -1 else error.errno  # it reports all codes that it does not know as "unknown"
        raise Failed(code, type(error).__name__, str(error)) from error
    except KafkaError as error:
        raise Failed(None, type(error).__name__, str(error)) from error


def raise_for(code: int) -> None:
    if code:
        raise Failed(code, for_code(code).__name__, "")


class Client:
    def hello(self, servers: str, login: dict[str, str] | None = None) -> Any:
        self.common: dict[str, Any] = {"bootstrap_servers": servers.split(",")}
        if login is not None:
            self.common |= {
                "security_protocol": "SASL_SSL",
                "ssl_cafile": login["ca"],
                "sasl_mechanism": "SCRAM-SHA-512",
                "sasl_plain_username": login["user"],
                "sasl_plain_password": login["password"],
            }
        self.members: dict[str, KafkaConsumer] = {}
        self.producers: dict[str | None, KafkaProducer] = {}
        self._admin: KafkaAdminClient | None = None
        return {"client": "kafka-python", "version": kafka.__version__}

    @property
    def kafka(self) -> KafkaAdminClient:
        if self._admin is None:
            self._admin = KafkaAdminClient(**self.common)
        return self._admin

    def produce(
        self,
        topic: str,
        records: list[dict[str, Any]],
        codec: str = "none",
        acks: str = "all",
        idempotent: bool = True,
        linger_ms: int = 5,
        keep: str | None = None,
    ) -> Any:
        producer = self.producers.get(keep) or self._producer(codec, acks, idempotent, linger_ms)
        if keep is not None:
            self.producers[keep] = producer
        try:
            futures = [
                producer.send(
                    topic,
                    value=decode(each["value"]),
                    key=decode(each["key"]),
                    headers=[(name, decode(value)) for name, value in each["headers"]],
                    partition=each["partition"],
                    timestamp_ms=each["timestamp"],
                )
                for each in records
            ]
            producer.flush(60)
            metas = [check(lambda future=future: future.get(60)) for future in futures]
            return [[meta.partition, meta.offset] for meta in metas]
        finally:
            if keep is None:
                producer.close()

    def _producer(self, codec: str, acks: str, idempotent: bool, linger_ms: int) -> KafkaProducer:
        return KafkaProducer(
            **self.common,
            compression_type=None if codec == "none" else codec,
            acks="all" if acks == "all" else int(acks),
            linger_ms=linger_ms,
            max_request_size=20_000_000,
            **self._idempotence(idempotent and acks == "all"),
        )

    def _idempotence(self, enabled: bool) -> dict[str, Any]:
        return {"enable_idempotence": enabled}

    def _reading(self, isolation: str, rack: str) -> dict[str, Any]:
        return {"isolation_level": isolation, "client_rack": rack}

    def consume(
        self, topic: str, count: int, timeout_s: float, isolation: str = "read_uncommitted", rack: str = ""
    ) -> Any:
        consumer = KafkaConsumer(**self.common, enable_auto_commit=False, **self._reading(isolation, rack))
        try:
            where = [TopicPartition(topic, number) for number in consumer.partitions_for_topic(topic) or ()]
            consumer.assign(where)
            consumer.seek_to_beginning(*where)
            return self._read(consumer, count, timeout_s)
        finally:
            consumer.close()

    def _read(self, consumer: KafkaConsumer, count: int, timeout_s: float) -> list[Any]:
        found: list[Any] = []
        deadline = time.monotonic() + timeout_s
        while len(found) < count and time.monotonic() < deadline:
            room = count - len(found)
            for some in check(lambda room=room: consumer.poll(timeout_ms=POLL_MS, max_records=room)).values():
                found += (record(m.topic, m.partition, m.offset, m.key, m.value, m.headers, m.timestamp) for m in some)
        return found

    # --- groups ------------------------------------------------------------------------------------------------------

    def join(
        self,
        member: str,
        group: str,
        topics: list[str],
        assignor: str = "range",
        protocol: str = "classic",
        instance: str | None = None,
        session_ms: int = 10_000,
        auto_commit: bool = False,
        pattern: str | None = None,
        later: bool = False,
        alone: bool = False,
    ) -> Any:
        from kafka.coordinator.assignors.range import RangePartitionAssignor
        from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor

        chosen = {"range": RangePartitionAssignor, "roundrobin": RoundRobinPartitionAssignor}
        if protocol != "classic" or assignor not in chosen:
            raise Unsupported(f"{protocol} with {assignor}")
        settings = {} if instance is None else {"group_instance_id": instance}
        consumer = self.members[member] = KafkaConsumer(
            *(topics if pattern is None and not alone else ()),
            **self.common,
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=auto_commit,
            metadata_max_age_ms=1_000,
            partition_assignment_strategy=[chosen[assignor]],
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=session_ms // 5,
            **settings,
        )
        if pattern is not None:
            consumer.subscribe(pattern=pattern)
        if alone:
            known = {topic: consumer.partitions_for_topic(topic) or () for topic in topics}
            consumer.assign([TopicPartition(topic, number) for topic in topics for number in known[topic]])
        return {}

    def poll(self, member: str, count: int, timeout_s: float) -> Any:
        return self._read(self.members[member], count, timeout_s)

    def assignment(self, member: str) -> Any:
        return [[each.topic, each.partition] for each in self.members[member].assignment()]

    def commit(self, member: str) -> Any:
        check(lambda: self.members[member].commit())
        return {}

    def committed(self, member: str, topic: str) -> Any:
        consumer = self.members[member]
        found = {n: consumer.committed(TopicPartition(topic, n)) for n in consumer.partitions_for_topic(topic) or ()}
        return {number: offset for number, offset in found.items() if offset is not None}

    def leave(self, member: str, silent: bool = False) -> Any:
        if silent:
            raise Unsupported("its consumers leave when they close")
        self.members.pop(member).close()
        return {}

    # --- transactions ------------------------------------------------------------------------------------------------

    def _transactional(self, name: str) -> KafkaProducer:
        producer = KafkaProducer(**self.common, transactional_id=name)
        check(producer.init_transactions)
        return producer

    def transact(self, id: str, keep: str, topic: str, values: list[str], commits: bool) -> Any:
        producer = self.producers.get(keep) or self._transactional(id)
        self.producers[keep] = producer
        check(producer.begin_transaction)
        for value in values:
            check(lambda value=value: producer.send(topic, decode(value), partition=0))
        check(producer.commit_transaction if commits else producer.abort_transaction)
        return {}

    def copy(self, id: str, group: str, topic: str, to: str, count: int, commits: bool) -> Any:
        self.join(id, group, [topic])
        consumer, producer = self.members[id], self._transactional(id)
        records = self._read(consumer, count, 60)
        check(producer.begin_transaction)
        for each in records:
            producer.send(to, decode(each["value"]), partition=0)
        after = {where: kafka.OffsetAndMetadata(consumer.position(where), "", -1) for where in consumer.assignment()}
        check(lambda: producer.send_offsets_to_transaction(after, consumer.group_metadata()))
        check(producer.commit_transaction if commits else producer.abort_transaction)
        producer.close()
        self.leave(id)
        return len(records)

    # --- admin -------------------------------------------------------------------------------------------------------

    def admin_create_topic(self, topic: str, partitions: int, replicas: int, configs: dict[str, str]) -> Any:
        check(lambda: self.kafka.create_topics([NewTopic(topic, partitions, replicas, topic_configs=configs)]))
        return {}

    def admin_topics(self) -> Any:
        return [each["name"] if isinstance(each, dict) else each for each in self.kafka.list_topics()]

    def admin_delete_topic(self, topic: str) -> Any:
        check(lambda: self.kafka.delete_topics([topic]))
        return {}

    def admin_grow(self, topic: str, partitions: int) -> Any:
        check(lambda: self.kafka.create_partitions({topic: NewPartitions(partitions)}))
        return {}

    def admin_describe_topic(self, topic: str) -> Any:
        [found] = check(lambda: self.kafka.describe_topics([topic]))
        raise_for(found["error_code"])
        partitions = sorted(found["partitions"], key=lambda each: each["partition_index"])
        return {
            "partitions": [
                {"leader": p["leader_id"], "replicas": list(p["replica_nodes"]), "isr": list(p["isr_nodes"])}
                for p in partitions
            ]
        }

    def admin_configs(self, topic: str) -> Any:
        found = check(
            lambda: self.kafka.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)], config_filter="all")
        )
        [values] = (found["topic"] if "topic" in found else found[next(iter(found))]).values()
        return {name: each["value"] if isinstance(each, dict) else each for name, each in values.items()}

    def admin_set_config(self, topic: str, name: str, value: str) -> Any:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs={name: value})
        check(lambda: self.kafka.alter_configs([resource]))
        return {}

    def admin_trim(self, topic: str, partition: int, offset: int) -> Any:
        found = check(lambda: self.kafka.delete_records({TopicPartition(topic, partition): offset}))
        [result] = found.values()
        return result["low_watermark"]

    def admin_groups(self) -> Any:
        return [each["group_id"] for each in check(lambda: self.kafka.list_groups())]

    def admin_describe_group(self, group: str) -> Any:
        found = check(lambda: self.kafka.describe_groups([group]))[group]
        return {"state": found["group_state"].lower(), "members": len(found["members"])}

    def admin_offsets(self, group: str, topic: str) -> Any:
        found = check(lambda: self.kafka.list_group_offsets([group]))[group]
        return {where.partition: each.offset for where, each in found.items() if where.topic == topic}

    def admin_delete_group(self, group: str) -> Any:
        check(lambda: self.kafka.delete_groups([group]))
        return {}

    def admin_cluster(self) -> Any:
        found = check(lambda: self.kafka.describe_cluster())
        return {
            "brokers": sorted(each.get("broker_id", each.get("node_id")) for each in found["brokers"]),
            "controller": found["controller_id"],
        }

    def admin_offset_at(self, topic: str, partition: int, timestamp: int) -> Any:
        where = TopicPartition(topic, partition)
        return check(lambda: self.kafka.list_partition_offsets({where: timestamp}))[where].offset


class Release2(Client):
    """kafka-python 2.0: without idempotence, transactions and static members, and with other admin calls."""

    transact = copy = admin_trim = None

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(8)
        self._polls: dict[KafkaConsumer, Future[list[Any]]] = {}

    @property
    def kafka(self) -> KafkaAdminClient:
        """Return a new admin client. In this release a call fails if its broker has been restarted since the last."""
        if self._admin is not None:
            self._admin.close()
        self._admin = KafkaAdminClient(**self.common)
        return self._admin

    def produce(self, idempotent: bool = False, **fields: Any) -> Any:
        if idempotent:
            raise Unsupported("no idempotent producer in this release")
        return super().produce(idempotent=False, **fields)

    def _idempotence(self, enabled: bool) -> dict[str, Any]:
        return {"retries": 100, "max_in_flight_requests_per_connection": 1}  # it does not retry by default

    def _reading(self, isolation: str, rack: str) -> dict[str, Any]:
        if rack or isolation != "read_uncommitted":
            raise Unsupported("no racks and no isolation levels in this release")
        return {}

    def join(self, instance: str | None = None, **fields: Any) -> Any:
        if instance is not None:
            raise Unsupported("no static members in this release")
        return super().join(**fields)

    def poll(self, member: str, count: int, timeout_s: float) -> Any:
        """Poll in a thread. In this release a poll blocks during a rebalance, until the other members poll too."""
        consumer = self.members[member]
        if consumer not in self._polls:
            self._polls[consumer] = self._threads.submit(self._read, consumer, count, timeout_s)
        done, _ = wait([self._polls[consumer]], timeout_s + 2 * POLL_MS / 1000)
        return self._polls.pop(consumer).result() if done else []

    def assignment(self, member: str) -> Any:
        return [] if self.members[member] in self._polls else super().assignment(member)

    def admin_describe_topic(self, topic: str) -> Any:
        [found] = check(lambda: self.kafka.describe_topics([topic]))
        raise_for(found["error_code"])
        partitions = sorted(found["partitions"], key=lambda each: each["partition"])
        return {"partitions": [{name: p[name] for name in ("leader", "replicas", "isr")} for p in partitions]}

    def admin_configs(self, topic: str) -> Any:
        [response] = check(lambda: self.kafka.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)]))
        [(code, _, _, _, entries)] = response.resources
        raise_for(code)
        return {name: value for name, value, *_ in entries}

    def admin_groups(self) -> Any:
        return [name for name, _ in check(self.kafka.list_consumer_groups)]

    def admin_describe_group(self, group: str) -> Any:
        [found] = check(lambda: self.kafka.describe_consumer_groups([group]))
        return {"state": found.state.lower(), "members": len(found.members)}

    def admin_offsets(self, group: str, topic: str) -> Any:
        found = check(lambda: self.kafka.list_consumer_group_offsets(group))
        return {where.partition: each.offset for where, each in found.items() if where.topic == topic}

    def admin_delete_group(self, group: str) -> Any:
        [(_, error)] = check(lambda: self.kafka.delete_consumer_groups([group]))
        raise_for(error.errno)
        return {}

    def admin_offset_at(self, topic: str, partition: int, timestamp: int) -> Any:
        if timestamp == -3:
            raise Unsupported("no look-up of the largest time")
        where, consumer = TopicPartition(topic, partition), KafkaConsumer(**self.common)
        try:
            if timestamp < 0:
                return (consumer.end_offsets if timestamp == -1 else consumer.beginning_offsets)([where])[where]
            return consumer.offsets_for_times({where: timestamp})[where].offset
        finally:
            consumer.close()


serve(Release2() if kafka.__version__.startswith("2.0.") else Client())
