"""The writes and transactions of probes.py with confluent-kafka. Each runs in a thread until the process ends."""

import os
import random
import threading
import time
from collections.abc import Iterable

from confluent_kafka import KafkaException, Producer

from .probes import BALLAST, RECORD_BYTES, TOPIC
from .timings import Timings


class KafkaProbes:
    """The producers are idempotent and do not linger. All timeouts have their defaults."""

    def __init__(self, servers: str, partitions: int, pause_s: float) -> None:
        self.latencies: dict[str, Timings] = {}
        self.ballast_bytes = 0  # acknowledged
        self._config = {"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 0, "log_level": 0}
        self._partitions = partitions
        self._pause_s = pause_s

    async def write(self) -> None:
        for partition in range(self._partitions):
            self._start(f"write {partition}", self._write, partition)

    def transact(self, transactional_ids: Iterable[str]) -> None:
        for name in transactional_ids:
            self._start(f"transaction {name}", self._transact, name)

    def load(self, bytes_per_s: float, record_bytes: int, **config: object) -> None:
        """Offer ballast at this rate, whether it is acknowledged or not, until 16 MiB are waiting."""
        producer = Producer(self._config | {"queue.buffering.max.kbytes": 16 << 10} | config)
        threading.Thread(target=self._load, args=(producer, bytes_per_s, record_bytes), daemon=True).start()

    def _start(self, name: str, probe, argument: object) -> None:
        timings = self.latencies[name] = Timings(time.monotonic)
        threading.Thread(target=probe, args=(timings, argument), daemon=True).start()

    def _write(self, timings: Timings, partition: int) -> None:
        producer = Producer(self._config)
        while True:
            timings.begin()
            value = os.urandom(RECORD_BYTES)
            producer.produce(TOPIC, value, partition=partition, on_delivery=lambda error, _: error or timings.succeed())
            producer.flush()
            time.sleep(self._pause_s * random.uniform(0.5, 1.5))

    def _transact(self, timings: Timings, name: str) -> None:
        producer = None
        while True:
            timings.begin()
            try:
                if producer is None:
                    producer = Producer(self._config | {"transactional.id": name})
                    producer.init_transactions()
                producer.begin_transaction()
                for partition in range(self._partitions):
                    producer.produce(TOPIC, os.urandom(RECORD_BYTES), partition=partition)
                producer.commit_transaction()
                timings.succeed()
            except KafkaException:
                producer = None  # its successor aborts the transaction
            time.sleep(3 * self._pause_s * random.uniform(0.5, 1.5))

    def _load(self, producer: Producer, bytes_per_s: float, record_bytes: int) -> None:
        def count(error: object, _: object) -> None:
            self.ballast_bytes += 0 if error else record_bytes

        value = os.urandom(record_bytes)
        while True:
            try:
                producer.produce(BALLAST, value, partition=random.randrange(self._partitions), on_delivery=count)
            except BufferError:
                time.sleep(0.01)
            producer.poll(0)
            if pause_s := record_bytes / bytes_per_s:
                time.sleep(pause_s)
