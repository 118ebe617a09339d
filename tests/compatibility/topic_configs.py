"""The settings that topics have in Apache Kafka 4.4, as its own classes list them."""

from pathlib import Path

LISTED = Path(__file__).with_name("kafka_topic_configs.txt")
"""A line NAME=DEFAULT for each setting. `KafkaLog.java configs` prints it."""


def kafka_topic_configs() -> dict[str, str]:
    """Return the default of each setting, by name."""
    pairs = (line.split("=", 1) for line in LISTED.read_text().splitlines())
    return dict(pairs)
