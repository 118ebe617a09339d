"""Reads from an Ottla source what Kafka's protocol lacks: consistent cuts, users, queues, schemas, topic origins."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from ottla.backup.create import COMMITS_MS
from ottla.backup.nodes import Nodes
from ottla.client.administration.permissions import check_permission
from ottla.client.client import Client
from ottla.client.cluster.connect_options import parse_servers
from ottla.client.cluster.login import Credentials, Login
from ottla.client.cluster.metadata import Cluster
from ottla.client.cluster.tls import scheme_of
from ottla.client.errors import AuthenticationFailed, ConnectFailed, NotAuthorized, OttlaError
from ottla.client.reports.mirrors import read_state
from ottla.log.model import TopicId
from ottla.protocol.addresses import Address
from ottla.protocol.ancestry import Ancestry
from ottla.protocol.backups import HeldForBackup, HoldForBackupRequest
from ottla.protocol.mirror_state import GroupPosition, MirrorState
from ottla.protocol.mirrors import TopicOrigin, is_state_topic

from .destination import described_ancestors, mirror_of, writer_of
from .groups import DormantOffsets, queue_states
from .kafka_client import SourceLoginFailed
from .settings import MirrorSettings
from .source import BROKER, ResourceConfigs, SourceCluster

log = logging.getLogger("ottla.mirror")


class NotHeld(OttlaError):
    """The source did not reliably pause its transaction commits, so the cut may have part of a transaction."""

    retriable = True


class SourceAncestor(NamedTuple):
    """Where a topic of the source came from."""

    ancestry: Ancestry
    origin: TopicOrigin | None = None
    is_mirrored: bool = False


class OttlaSource:
    """The source cluster, accessed with Ottla's own client. Methods raise OttlaError."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.nodes = Nodes(client)
        self.dormant = DormantOffsets(client.cluster, self.nodes)
        self._holder = self.nodes.new_id()
        self._failures = 0  # of holds, in a row

    async def origins(self, topic_ids: Iterable[str]) -> dict[str, SourceAncestor]:
        """Return where those of these topics came from that still exist."""
        if not (wanted := [TopicId(each) for each in topic_ids]):
            return {}
        await self.nodes.refresh()  # first, so that the origin of a promoted topic is the final one
        topics = self.nodes.topics
        is_mirrored = {each: bool(writer_of(topics[each])) for each in wanted if each in topics}
        found = await described_ancestors(self.client, is_mirrored)
        return {each: SourceAncestor(ancestry, origin, is_mirrored[each]) for each, (origin, ancestry) in found.items()}

    async def mirrors_of(self, cluster_id: str) -> list[MirrorState]:
        """Return the states of the mirrors in the source that copy, or have copied, the cluster ``cluster_id``."""
        names = [mirror_of(t) for t in self.nodes.topics.values() if is_state_topic(t.name, t.configs)]
        states = [(await read_state(self.client, name)).state for name in names]
        return [state for state in states if state.source_id == cluster_id]

    async def queues(self) -> dict[str, list[GroupPosition]]:
        """Return the exact progress of all share groups."""
        return await queue_states(self.nodes)

    @asynccontextmanager
    async def without_commits(self) -> AsyncIterator[None]:
        """Pause the source's transaction commits during the block. Raises NotHeld if one may have happened anyway."""
        await self.nodes.refresh()
        coordinators = self.nodes.transaction_coordinators()
        self._failures += 1
        try:
            held = await self._hold(COMMITS_MS[min(self._failures, len(COMMITS_MS)) - 1]) if coordinators else []
            if not all(each.knows_all and not each.ending for each in held):
                raise NotHeld("the source has not written the markers of all committed transactions.")
            yield
        except BaseException:
            with suppress(OttlaError, TimeoutError):
                async with asyncio.timeout(1):  # it expires by itself
                    await self._hold(0)
            raise
        held = await self._hold(0) if coordinators else []
        await self.nodes.refresh()
        is_whole = all(each.commits_waited and each.knows_all for each in held)
        if not is_whole or self.nodes.transaction_coordinators() != coordinators:
            raise NotHeld("the source's transaction coordinators did not pause for the cut.")
        self._failures = 0

    async def _hold(self, commits_ms: int) -> list[HeldForBackup]:
        request = HoldForBackupRequest(0, commits_ms, self._holder)
        return list((await self.nodes.send_to_all(request, HeldForBackup)).values())


async def ottla_source(source: SourceCluster, settings: MirrorSettings, like: Cluster) -> OttlaSource | None:
    """Connect to the source's HTTP ports, or return None if it is no Ottla cluster. Raises OttlaError.

    The new client shares the clock and the random source of ``like``, but logs in with the mirror's settings.
    """
    addresses = parse_servers(settings.http) if settings.http else await _http_addresses(source)
    if not addresses:
        return None
    tls, login = None if settings.tls is None else settings.tls.context(), None
    if (known := settings.login) is not None:
        credentials = (
            Credentials(new_token=known.secret)
            if known.token_file
            else Credentials(known.user, known.secret(), new_password=known.secret)
        )
        login = Login(credentials, scheme_of(tls))
    found = OttlaSource(Client(Cluster(addresses, clock=like.clock, rng=like.rng, login=login, tls=tls)))
    found.client.cluster.follows = False
    try:
        await _check(found, source.cluster_id)
    except BaseException:
        await found.client.close()
        raise
    return found


async def _check(found: OttlaSource, cluster_id: str) -> None:
    try:
        await found.nodes.refresh()
        await check_permission(found.client.cluster, "cluster-action", "cluster", "*")
    except ConnectFailed as error:
        error.hint = "The mirror also needs the HTTP ports of an Ottla source. Name them with the setting http."
        raise
    except AuthenticationFailed as error:
        raise SourceLoginFailed(f"in the source: {error.args[0]}") from error
    except NotAuthorized as error:
        raise OttlaError(f"in the source: {error}", code=error.code, hint="Log in there as a super user.") from error
    if found.client.cluster.latest is None or found.client.cluster.latest.cluster_id != cluster_id:
        raise OttlaError("another cluster than the source responds at its HTTP ports.", hint="Check the setting http.")


async def _http_addresses(source: SourceCluster) -> tuple[Address, ...]:
    """Return the HTTP address of a source broker, from its configs, or () if the source does not seem to be Ottla."""
    broker, address = next(iter(source.kafka.brokers.items()))
    configs = (await source.configs(BROKER, [str(broker)]))[str(broker)]
    if not isinstance(configs, ResourceConfigs):
        if configs.retriable:
            raise configs
        log.warning(
            "The source does not show the configs of its brokers (%s), so it is taken for Kafka. If it is Ottla, log "
            "in there as a super user.",
            configs.code,
        )
        return ()
    if "raft.snapshot.entries" not in configs.values:
        return ()
    external = configs.values.get("http.external.advertise", "")
    port = int(configs.values["http"].rpartition(":")[2])
    is_external = configs.values.get("kafka.external.advertise", "").rpartition(":")[0] == address.host
    return parse_servers(external) if is_external and external else (Address(address.host, port),)
