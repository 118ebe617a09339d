"""SDK internals for Streams and Connect: the owners of their internal topics."""

from ..administration.owners import claim, foreign_topic

__all__ = ["claim", "foreign_topic"]
