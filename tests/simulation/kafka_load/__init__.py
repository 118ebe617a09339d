"""Kafka producers and consumers for the random runs. They know only the wire protocol, as kio encodes it."""
