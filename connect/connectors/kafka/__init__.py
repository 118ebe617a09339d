"""Apache Kafka and compatible brokers as a source, and the migration of consumer groups."""

from .source import KafkaSource

__all__ = ["KafkaSource"]
