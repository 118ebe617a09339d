"""A source connector and a sink connector for Redis Streams."""

from .connectors import RedisSource
from .sink import RedisSink

__all__ = ["RedisSink", "RedisSource"]
