"""Settings and a client for the Kafka cluster that a connector copies."""

from typing import Any

import pytest

ALONE = "log.cleaner.backoff.ms=100\n" + "\n".join(
    f"{name}=1"
    for name in (
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "transaction.state.log.min.isr",
        "min.insync.replicas",
    )
)
confluent: Any = pytest.importorskip("confluent_kafka", reason="confluent-kafka is not installed")
