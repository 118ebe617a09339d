"""Groups with the streams protocol (KIP-1071), whose coordinator assigns the tasks of a Kafka Streams application."""
