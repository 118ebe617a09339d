"""The Kafka wire protocol on a port of its own. It calls the same request handlers as HTTP (docs/reference/kafka.md)."""
