"""Connects to Redis."""

from redis.asyncio import Redis

from ottla.client import ConfigError

from ...secrets import Secret

TIMEOUT_S = 60.0
"""A server that is silent for so long counts as gone."""


def connected(url: Secret) -> "Redis":
    """Return a client. Raises ConfigError if the URL is none."""
    try:
        return Redis.from_url(url.reveal(), socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S)
    except ValueError:  # its message may have parts of the URL
        raise ConfigError("url is not the address of Redis.", hint="It has the form redis://HOST:6379/0.") from None
