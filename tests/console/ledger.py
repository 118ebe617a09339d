"""Writes and reads with librdkafka, and keeps a ledger of it that shares no code with the nodes."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.helpers.polling import DEADLINE_S

DAY_MS, PARTITIONS = 86_400_000, 6
ORDER = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]})


@dataclass
class Reader:
    """What a group has committed, and the state that a person would call it."""

    topic: str
    status: str
    commits: dict[int, int] = field(default_factory=dict)
    is_at_risk: bool = False


class Ledger:
    """The timestamp of each acknowledged record by topic and partition, and how many of them retention has deleted."""

    def __init__(self, kafka_servers: list[str], registry: str) -> None:
        self._common = {"bootstrap.servers": ",".join(kafka_servers), "log_level": 0}
        self._registry = registry
        self.times_ms: dict[str, list[list[int]]] = {}
        self.deleted: dict[str, list[int]] = {}
        self.readers: dict[str, Reader] = {}

    # --- what is true ---

    def records(self, topic: str) -> int:
        return sum(map(len, self.times_ms[topic])) - sum(self.deleted[topic])

    def unread_ms(self, group: str) -> list[int]:
        reader = self.readers[group]
        logs = enumerate(self.times_ms[reader.topic])
        return [at for n, log in logs for at in log[max(reader.commits.get(n, 0), self.deleted[reader.topic][n]) :]]

    def expired(self, group: str) -> int:
        reader = self.readers[group]
        return sum(max(0, count - reader.commits.get(n, 0)) for n, count in enumerate(self.deleted[reader.topic]))

    def behind_s(self, group: str) -> float:
        return time.time() - min(unread) / 1000 if (unread := self.unread_ms(group)) else 0

    # --- what is done ---

    def write(self, topic: str, count: int, oldest_days: float, newest_days: float = 0.01) -> None:
        """Create a topic, and fill it with keyed Avro records whose times are spread evenly."""
        admin = AdminClient(self._common)
        admin.create_topics([NewTopic(topic, PARTITIONS, 3)])[topic].result(DEADLINE_S)
        logs = self.times_ms[topic] = [[] for _ in range(PARTITIONS)]
        self.deleted[topic] = [0] * PARTITIONS

        def delivered(error, message) -> None:
            assert error is None
            assert message.offset() == len(logs[message.partition()])
            logs[message.partition()].append(message.timestamp()[1])

        producer = Producer({**self._common, "enable.idempotence": True, "compression.type": "lz4"})
        now_ms, context = int(time.time() * 1000), SerializationContext(topic, MessageField.VALUE)
        with SchemaRegistryClient({"url": self._registry}) as registry:
            serialize = AvroSerializer(registry, ORDER)
            for number in range(count):
                at_ms = now_ms - int(DAY_MS * (oldest_days - (oldest_days - newest_days) * number / count))
                value = serialize({"number": number}, context)
                producer.produce(topic, value, f"customer-{number % 97}", timestamp=at_ms, on_delivery=delivered)
        assert producer.flush(DEADLINE_S) == 0

    def set_retention(self, topic: str, days: float) -> None:
        entry = ConfigEntry("retention.ms", str(int(days * DAY_MS)), incremental_operation=AlterConfigOpType.SET)
        admin, resource = AdminClient(self._common), ConfigResource("topic", topic, incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result(DEADLINE_S)

    def log_starts(self, topic: str) -> list[int]:
        consumer = Consumer({**self._common, "group.id": "nobody"})
        try:
            return [consumer.get_watermark_offsets(TopicPartition(topic, n), DEADLINE_S)[0] for n in range(PARTITIONS)]
        finally:
            consumer.close()

    def committed(self, group: str) -> dict[int, int]:
        consumer = Consumer({**self._common, "group.id": group})
        try:
            wanted = [TopicPartition(self.readers[group].topic, n) for n in range(PARTITIONS)]
            return {each.partition: each.offset for each in consumer.committed(wanted, DEADLINE_S)}
        finally:
            consumer.close()

    @contextmanager
    def consuming(self, group: str, topic: str, status: str, limits: dict[int, int]) -> Iterator[None]:
        """Read each partition up to its limit, or else its end, and commit that. The member stays until the exit."""
        wanted = {n: limits.get(n, len(log)) for n, log in enumerate(self.times_ms[topic])}
        options = {"group.id": group, "client.id": f"{group}-1", "auto.offset.reset": "earliest"}
        consumer, seen = Consumer({**self._common, **options, "enable.auto.commit": False}), dict.fromkeys(wanted, 0)
        consumer.subscribe([topic])
        while any(seen[n] < count for n, count in wanted.items()):
            for message in consumer.consume(500, 0.2):
                if not message.error():
                    seen[message.partition()] = message.offset() + 1
        commits = {n: count for n, count in wanted.items() if count}
        consumer.commit(offsets=[TopicPartition(topic, *each) for each in commits.items()], asynchronous=False)
        self.readers[group] = Reader(topic, status, commits)
        stop = threading.Event()

        def poll() -> None:
            while not stop.is_set():
                consumer.poll(0.2)

        polling = threading.Thread(target=poll)
        polling.start()
        try:
            yield
        finally:
            stop.set()
            polling.join()
            consumer.close()
