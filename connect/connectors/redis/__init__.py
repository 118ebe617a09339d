"""Streams of Redis as a source and as a sink."""

from .connectors import RedisSink, RedisSource

__all__ = ["RedisSink", "RedisSource"]
