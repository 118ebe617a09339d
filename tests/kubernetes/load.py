"""The SDK and librdkafka write through the Service all the time, and read back what was acknowledged."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import confluent_kafka

import ottla.client.sync as ottla
from tests.helpers.polling import wait_until

from .control_plane import NAMESPACE, WAIT_S

TOPIC, PARTITIONS = "orders", 6
BACKLOG_RECORDS, BACKLOG_RECORD_BYTES = 600, 10_000


class Load:
    """Two producers, each in a thread. A failed write ends the run."""

    def __init__(self, *, is_secured: bool) -> None:
        self._sdk: dict[str, str] = {}
        self._kafka = {"bootstrap.servers": f"ottla.{NAMESPACE}:9092", "log_level": 2, "reconnect.backoff.max.ms": 1000}
        self._numbers = itertools.count()
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._acknowledged: dict[str, list[bytes]] = {"sdk": [], "kafka": []}
        if is_secured:
            self._read_login()
        with self._connect() as client:
            client.admin.create_topic(TOPIC, PARTITIONS, 3)
            with client.producer(on_error="raise") as producer:
                for _ in range(BACKLOG_RECORDS):
                    key = b"%d" % next(self._numbers)
                    producer.send_nowait(TOPIC, b"x" * BACKLOG_RECORD_BYTES, key=key)
                    self._acknowledged["sdk"].append(key)
        self.start()

    def _connect(self) -> ottla.Client:
        return ottla.connect("ottla:7080", **self._sdk)

    def start(self) -> None:
        self._stopped.clear()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._with_sdk, self._with_kafka)]
        for thread in self._threads:
            thread.start()
        self._until_both_write()

    def stop(self) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def log_in(self) -> None:
        """Restart both clients with the files that the guide has written."""
        self.stop()
        self._read_login()
        self.start()

    def _read_login(self) -> None:
        password = Path("billing.password").read_text().strip()
        self._sdk = {"user": "billing", "password": password, "ca": "ca.pem"}
        self._kafka |= {"security.protocol": "SASL_SSL", "ssl.ca.location": "ca.pem", "sasl.mechanism": "SCRAM-SHA-256"}
        self._kafka |= {"sasl.username": "billing", "sasl.password": password}

    def _write(self, client: str, send: Callable[[bytes], object]) -> None:
        while not self._stopped.wait(0.05):
            key = b"%d" % next(self._numbers)
            send(key)
            self._acknowledged[client].append(key)

    def _with_sdk(self) -> None:
        with self._connect() as client, client.producer() as producer:
            self._write("sdk", lambda key: producer.send(TOPIC, b"sdk", key=key))

    def _with_kafka(self) -> None:
        producer = confluent_kafka.Producer(self._kafka | {"enable.idempotence": True})

        def send(key: bytes) -> None:
            errors = []
            producer.produce(TOPIC, b"kafka", key, on_delivery=lambda error, _: errors.append(error))
            producer.flush()
            assert errors == [None], errors

        self._write("kafka", send)

    def _until_both_write(self) -> None:
        before = {client: len(keys) for client, keys in self._acknowledged.items()}
        wait_until(
            lambda: all(len(self._acknowledged[client]) > count for client, count in before.items()),
            "both write",
            interval_s=0.5,
            timeout_s=WAIT_S,
        )

    def verify(self) -> int:
        """Check that both clients still write, and read each acknowledged record once. Returns their number."""
        self._until_both_write()
        expected = [*self._acknowledged["sdk"], *self._acknowledged["kafka"]]
        for read in (self._read_with_sdk, self._read_with_kafka):
            copies = Counter(read())
            wrong = [(key, copies[key]) for key in expected if copies[key] != 1]
            assert not wrong, f"{len(wrong)} records are lost or repeated: {wrong[:10]}"
        return len(expected)

    def _read_with_sdk(self) -> list[bytes]:
        with self._connect() as client, client.consumer(TOPIC, start="earliest") as consumer:
            return [record.key for record in consumer.read_to_end()]

    def _read_with_kafka(self) -> list[bytes]:
        consumer = confluent_kafka.Consumer(self._kafka | {"group.id": "billing", "enable.partition.eof": True})
        keys, unfinished = [], set(range(PARTITIONS))
        consumer.assign([confluent_kafka.TopicPartition(TOPIC, partition, 0) for partition in unfinished])
        while unfinished:
            message = consumer.poll(120)
            assert message is not None, f"partitions {unfinished} cannot be read"
            if message.error() is None:
                keys.append(message.key())
            else:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
        consumer.close()
        return keys
