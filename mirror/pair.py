"""Watches the two clusters of a mirror from Ottla: deposes an outdated primary, and copies in the other direction.

The process has a login at both clusters. So after a switch or a failover it also runs the *reversed* mirror, which
copies its destination to its source. A process that was started for that direction has precedence.
"""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import NoReturn

from msgspec.structs import replace

from ottla.client.client import Client
from ottla.client.cluster.login import Credentials
from ottla.client.errors import OttlaError
from ottla.client.reports.mirrors import SILENT_S
from ottla.protocol.addresses import Address
from ottla.protocol.metadata import BrokerEndpoint

from .roles import cached, deposed_by, state_of_mirror, store_site
from .settings import LoginSettings, MirrorSettings, TlsSettings
from .source import SourceCluster
from .stored import Replaced

log = logging.getLogger("ottla.mirror")

POLL_S = 0.5
RETRY_S = 5.0
REWIND_S = 600.0
"""A process stores no state during a rewind, so it counts as stopped only after this time."""


class _ClientLogin(LoginSettings, frozen=True):
    """The login of an SDK client, for the Kafka port of its cluster."""

    credentials: Credentials = Credentials()

    def secret(self) -> str:
        own = self.credentials
        newest = read() if (read := own.new_token or own.new_password) else None
        return newest if isinstance(newest, str) else own.token or own.password


class _ClientTls(TlsSettings, frozen=True):
    own: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext | None:
        return self.own


def _kafka_address(broker: BrokerEndpoint) -> Address | None:
    if broker.http_internal and broker.kafka_external:
        return Address(*broker.kafka_external)
    return None if broker.kafka_port is None else Address(broker.kafka_host or broker.host, broker.kafka_port)


async def reversed_settings(settings: MirrorSettings, client: Client) -> MirrorSettings:
    """Return tested settings for a mirror whose source is the cluster of ``client``. Raises OttlaError."""
    await client.cluster.refresh_brokers()
    addresses = [_kafka_address(each) for each in cached(client).brokers if not each.fenced]
    if None in addresses:
        problem = "a node of this cluster has no Kafka port, from which the other cluster could copy."
        raise OttlaError(problem, hint="Start it with --kafka.")
    tls = None if client.cluster.tls is None else _ClientTls(own=client.cluster.tls)
    settings = replace(settings, source=[str(each) for each in addresses], http="", registry="", rack="", tls=tls)
    own = client.cluster.credentials
    login = own and _ClientLogin("SCRAM-SHA-256" if own.user else "OAUTHBEARER", own.user, credentials=own)
    errors: list[OttlaError] = []
    # The cluster's secret is no login at a Kafka port, but the source's users are copied. An open cluster needs none.
    for each in dict.fromkeys((login, settings.login, None)):
        with closing(SourceCluster(found := replace(settings, login=each), client.cluster.rng)) as source:
            try:
                await source.refresh()
                if source.cluster_id == cached(client).cluster_id and all(await source.may_describe_all()):
                    return found
            except OttlaError as error:
                errors.append(error)
    cause = errors[0].args[0] if errors else "another cluster responds there, or the user may not describe all topics."
    hint = "It needs them to copy in the other direction, and must log in here as a super user."
    raise OttlaError(f"the mirror's process cannot use this cluster's Kafka ports: {cause}", hint=hint)


class Pair:
    """The two clusters of a process. ``run_reversed`` runs a mirror with these settings until it is replaced."""

    def __init__(
        self,
        settings: MirrorSettings,
        destination: Client,
        source: Client,
        run_reversed: Callable[[MirrorSettings], Awaitable[None]],
    ) -> None:
        self._settings = settings
        self._destination = destination
        self._source = source
        self._run_reversed = run_reversed
        self._is_paired = asyncio.Event()

    async def watch(self, client: Client) -> NoReturn:
        """Poll the role of one cluster, and depose it if the other one has succeeded it."""
        other, logged = self._source if client is self._destination else self._destination, ""
        while True:
            try:
                await client.cluster.refresh_brokers()
                await self._depose(client, other)
            except OttlaError as error:
                if not error.retriable and logged != (logged := error.code):
                    log.warning("The role of %s cannot be read or changed: %s", cached(client).cluster_id, error)
            if self._belongs_to_destination():
                self._is_paired.set()
            await asyncio.sleep(POLL_S)

    def _belongs_to_destination(self) -> bool:
        site, own = cached(self._source).site, cached(self._destination)
        return site.is_paired and site.peer_id == own.cluster_id and own.site.mirror == self._settings.name

    @staticmethod
    async def _depose(client: Client, other: Client) -> None:
        old, new = cached(client), cached(other)
        is_succeeded = new.site.is_successor and new.site.peer_id == old.cluster_id
        if is_succeeded and old.site.role == "primary" and old.site.term < new.site.term:
            await store_site(client, deposed_by(old.site, new, new.site.term))
            await client.cluster.refresh_brokers()
            log.warning("Deposed %s. The primary of term %d is %s.", old.cluster_id, new.site.term, new.cluster_id)

    async def reverse(self) -> NoReturn:
        """Run the reversed mirror from the first switch or failover on, whenever no other process does."""
        await self._is_paired.wait()
        is_first, logged = True, ""
        while True:
            try:
                state = await state_of_mirror(self._source, cached(self._destination).cluster_id, self._settings.name)
                silent_s = (self._source.cluster.time.now_ms() - state.seen_ms) / 1000
                if (is_first and state.is_reversed) or silent_s > (REWIND_S if state.rewinds else SILENT_S):
                    settings = await reversed_settings(self._settings, self._destination)
                    await self._run_reversed(replace(settings, name=state.name))
            except Replaced:
                is_first = False
                log.info("Another process copies in the other direction.")
            except OttlaError as error:
                if logged != (logged := error.code):
                    log.warning("Nothing is copied in the other direction: %s", error)
            await asyncio.sleep(RETRY_S)
