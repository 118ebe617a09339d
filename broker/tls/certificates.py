"""The certificate that a node shows now. Each new connection takes the newest one, and open connections go on."""

import asyncio
from collections.abc import Callable

import structlog

from ottla.log.environment.run_blocking import RunBlocking
from ottla.wire.tls import ServerContext

from .contexts import BadCertificate, LoadedCertificate
from .sources import CertificateSource

log = structlog.get_logger(__name__)

LOOK_S = 10.0
"""Interval in which the node looks for a newer certificate."""


class Certificates:
    """The node's certificate, which comes from ``source``. There is none before ``begin``.

    ``problem`` tells why the node has none, or not the newest one.
    """

    source: CertificateSource | None = None

    def __init__(self, run_blocking: RunBlocking = asyncio.to_thread) -> None:
        self.now: LoadedCertificate | None = None
        self.problem = "the node has no source of certificates"
        self._begun = False
        self._run_blocking = run_blocking
        self._when_ready: list[Callable[[], None]] = []
        self._asked = asyncio.Event()
        self._turn = asyncio.Lock()

    @property
    def is_wanted(self) -> bool:
        """Whether the node should answer TLS."""
        return self._begun

    def context(self) -> ServerContext | None:
        """Return the context for a new connection, or None if the node answers no TLS."""
        return None if self.now is None else self.now.server

    def kafka_context(self) -> ServerContext | None:
        """Return the context for a new connection to a Kafka port."""
        return None if self.now is None else self.now.kafka

    def when_ready(self, tell: Callable[[], None]) -> None:
        """Call ``tell`` as soon as the node answers TLS, which may be now."""
        if self.now is None:
            self._when_ready.append(tell)
        else:
            tell()

    async def begin(self) -> None:
        """Let the node answer TLS from now on. Raises BadCertificate, and then ``run`` tries again."""
        self._begun = True
        async with self._turn:
            if self.now is None:
                await self._load()

    def want(self) -> None:
        """Let the node answer TLS as soon as ``run`` has a certificate."""
        if not self._begun:
            self._begun = True
            self._asked.set()

    async def _load(self) -> None:
        if self.source is None:
            raise BadCertificate(self.problem)
        try:
            found = await self._run_blocking(self.source.load)
        except BadCertificate as error:
            self.problem = str(error.args[0])
            raise
        self.now, self.problem = found, ""
        log.info("tls.ready", names=found.names, expires_ms=found.expires_ms)
        tell_all, self._when_ready = self._when_ready, []
        for tell in tell_all:
            tell()

    def look_now(self) -> None:
        """Look for a newer certificate at once."""
        self._asked.set()

    async def run(self) -> None:
        """Look for newer certificates, for as long as the node runs."""
        while True:
            try:
                async with asyncio.timeout(LOOK_S):
                    await self._asked.wait()
            except TimeoutError:
                pass
            self._asked.clear()
            await self.look()

    async def look(self) -> None:
        """Take a newer certificate if there is one. A bad one is refused, and the node goes on with the old one."""
        source = self.source
        if source is None or not self._begun:
            return
        async with self._turn:
            if not await self._run_blocking(lambda: source.has_news(self.now)):
                return
            try:
                await self._load()
            except BadCertificate as error:
                kept = "The node goes on with the certificate that it has." if self.now else "The node answers no TLS."
                log.error("tls.refused", problem=self.problem, hint=error.hint, then=kept)
