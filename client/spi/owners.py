"""SDK internals for Streams and Connect: the owners of their internal topics."""

from ottla.protocol.metadata import TopicMetadata

from ..administration.owners import claim, foreign_topic

__all__ = ["TopicMetadata", "claim", "foreign_topic"]
