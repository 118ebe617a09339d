"""The Kafka wire protocol on its own port. It calls the same handlers as HTTP (docs/reference/kafka.md)."""
