"""The handlers of Kafka's requests. Each module is named after the main request of its family."""
