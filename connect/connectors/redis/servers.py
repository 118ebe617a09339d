"""The connections of the source and the sink to one Redis server, or to the shards of a Redis Cluster."""

from contextlib import suppress
from urllib.parse import urlsplit

from redis.asyncio import Redis
from redis.exceptions import MovedError, ResponseError

from ottla.client import ConfigError

from ...secrets import Secret

TIMEOUT_S = 60.0
"""The timeout for a response of the server."""


class Servers:
    """The server of a URL, and the shards to which it redirects. Raises ConfigError if the URL is invalid.

    The library's client for clusters would need further permissions, and a second form of each transaction.
    """

    def __init__(self, url: Secret) -> None:
        self._url = url.reveal()
        self._clients: dict[str, Redis] = {}
        self.is_cluster = False
        try:
            self._first = self._client(self._url)
        except ValueError:  # its message may have parts of the URL
            raise ConfigError("url is not the address of Redis.", hint="It has the form redis://HOST:6379/0.") from None

    def _client(self, url: str) -> Redis:
        if url not in self._clients:
            self._clients[url] = Redis.from_url(url, socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S)
        return self._clients[url]

    async def open(self) -> None:
        hello = await self._first.execute_command("HELLO")  # type: ignore[no-untyped-call]  # no ACL forbids it
        about = hello if isinstance(hello, dict) else dict(zip(hello[::2], hello[1::2], strict=True))
        self.is_cluster = about.get(b"mode") == b"cluster"

    async def close(self) -> None:
        for client in self._clients.values():
            await client.aclose()

    async def owner_of(self, stream: str) -> Redis:
        """Return the client of the server that has a stream now."""
        if self.is_cluster:
            with suppress(ResponseError):  # the stream may be missing, and its next command reports other errors
                try:
                    await self._first.xinfo_stream(stream)
                except MovedError as moved:
                    url = urlsplit(self._url)
                    host, (login, at, _) = moved.host or url.hostname or "", url.netloc.rpartition("@")
                    address = f"[{host}]:{moved.port}" if ":" in host else f"{host}:{moved.port}"
                    return self._client(url._replace(netloc=login + at + address).geturl())
        return self._first
