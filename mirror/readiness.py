"""Compares a standby with its Ottla source, and names what would make programs fail after a failover.

A mirror copies neither certificates nor the settings of nodes and of the cluster. Only a difference by which the
standby refuses something that the source accepts, or treats it differently, is reported. None prevents a promotion.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from fnmatch import fnmatchcase
from typing import NamedTuple

from ottla.client.administration.requests import ask_broker, expected, on_live_brokers
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.common.messages import counted, some_of
from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import NEWEST_TABLES
from ottla.protocol.mirror_state import Notice
from ottla.protocol.nodes import DescribeNodeRequest, DescribeNodeResponse
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import MetadataImage

log = logging.getLogger("ottla.mirror")

TIMEOUT_S = 5.0
"""The next cut waits for the comparison, so a node that hangs must not hold it up for long."""
CA_BYTES_MAX = 4 << 20
PUBLIC_CA = b"system"
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END", re.DOTALL)


class SiteFacts(NamedTuple):
    """What is compared of a cluster. ``settings`` has the values of all live nodes; the last two are those of one."""

    image: MetadataImage
    settings: Mapping[str, set[str]]
    cas: tuple[bytes, ...] = ()  # as `ottla cert ca` lists them; none without TLS
    certified_names: tuple[str, ...] = ()


class Readiness:
    """Keeps ``notices`` about what would fail in a failover. They stay as they are while a node does not respond."""

    def __init__(self, standby: Client) -> None:
        self.notices: list[Notice] = []
        self._standby = standby

    async def follow(self, source: Client, here: MetadataImage, there: MetadataImage) -> None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self.notices = failover_notices(await facts_of(self._standby, here), await facts_of(source, there))
        except (OttlaError, OSError) as error:
            log.warning("The settings of the two clusters are not compared: %s", str(error) or "no response in time")


async def facts_of(client: Client, image: MetadataImage) -> SiteFacts:
    """Ask a cluster's nodes for their settings and certificates. Raises OttlaError or OSError."""
    if not (configs := await on_live_brokers(client.cluster, client.admin.broker_config)):
        raise OttlaError("no node is ready.", retriable=True)
    settings: dict[str, set[str]] = {}
    for entry in (entry for entries in configs.values() for entry in entries):
        settings.setdefault(entry.name, set()).add(entry.value)
    node = min(configs)
    tls = expected(DescribeNodeResponse, await ask_broker(client.cluster, node, DescribeNodeRequest(), TIMEOUT_S)).tls
    if tls is None or tls.expires_ms is None:
        return SiteFacts(image, settings)
    return SiteFacts(image, settings, await _cas_of(client, node), tls.names)


async def _cas_of(client: Client, node: BrokerId) -> tuple[bytes, ...]:
    endpoint, response = client.cluster.brokers[node], b""
    reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port, ssl=client.cluster.tls)
    with closing(writer):
        writer.write(f"GET /v1/ca HTTP/1.0\r\nHost: {Address(endpoint.host, endpoint.port)}\r\n\r\n".encode())
        while part := await reader.read(CA_BYTES_MAX - len(response)):
            response += part
    if cas := tuple(b"".join(each.split()) for each in _CERTIFICATE.findall(response)):
        return cas
    if b"OTTLA-NO-CA" in response:
        return (PUBLIC_CA,)
    raise OttlaError(f"n{node} does not show its CA.")


def failover_notices(standby: SiteFacts, source: SiteFacts) -> list[Notice]:
    """Return a note for each difference that programs of the source would meet in the standby."""
    found = [
        *_of_certificates(standby, source),
        *_of_clusters(standby.image, source.image),
        *_of_settings(standby.settings, source.settings),
    ]
    return [Notice(f"After a failover, {problem}.", remedy) for problem, remedy in found]


def _of_certificates(standby: SiteFacts, source: SiteFacts) -> Iterator[tuple[str, str]]:
    if not source.cas:
        return
    has_files, source_has_files = (any(each.settings.get("tls.cert", ())) for each in (standby, source))
    same_ca = (
        "Give the nodes here certificates of the source's CA, with tls.cert and tls.ca"
        if source_has_files
        else "Change this cluster's secret to that of the source" + ", and unset tls.cert" * has_files
    )
    if not standby.cas:
        remedy = f"{same_ca}." if source_has_files else f"{same_ca}, and run: ottla secure"
        yield "clients with TLS could not connect: this cluster has no certificates", remedy
        return
    # During a change of the secret, nodes list two CAs, of which the first has issued their certificates.
    if set(standby.cas if has_files else standby.cas[:1]).isdisjoint(source.cas):
        yield (
            "clients that trust only the source's CA could not connect: this cluster has another CA",
            f"{same_ca}. Or give each client both CAs in one file (ottla cert ca), which does not make its client "
            "certificate valid here.",
        )
    shared = set.intersection(*(set(elements(each)) for each in source.settings.get("tls.names", {""}))) - {""}
    if missing := sorted(n for n in shared if not any(fnmatchcase(n, each) for each in standby.certified_names)):
        where = "the certificates of tls.cert" if has_files else "tls.names, and restart the nodes"
        yield (
            f"clients could not connect to {some_of(missing)}: the certificates here lack these names",
            f"Add those that will lead to this cluster to {where}.",
        )


def _of_clusters(here: MetadataImage, there: MetadataImage) -> Iterator[tuple[str, str]]:
    if here.security.is_on and not there.security.is_on:
        yield (
            "clients without a login or permissions would be refused: only this cluster is in security mode on",
            "Secure the source too, or run here: ottla secure trial",
        )
    elif here.security.needs_tls and not there.security.needs_tls:
        yield (
            "clients without TLS would be refused: only the source accepts plain text",
            "Require TLS in the source too, or run here: ottla secure on --plain-text",
        )
    if (level := level_to_use(here)) < (needed := level_to_use(there)):
        yield (
            f"the features of level {needed} would be refused: this cluster is at feature level {level}",
            "Upgrade it, and run: ottla upgrade finalize",
        )
    machines = len({each.failure_domain for each in here.brokers.values()})
    factor = max((topic.replication_factor for topic in there.topics.values()), default=0)
    if machines < min(factor, len({each.failure_domain for each in there.brokers.values()})):
        yield (
            f"topics could not have {factor} replicas any more: this cluster has {counted(machines, 'machine')}",
            "Add nodes. Until then, writes are acknowledged by fewer replicas, whatever min.insync.replicas is.",
        )
    if there.remote.store_id and not here.remote.store_id:
        yield (
            "tiered storage and the hourly backup would be missing: this cluster has no remote store",
            "Give it one of its own with remote.storage.url. Until then, its disks must hold all records.",
        )


# --- settings ---------------------------------------------------------------------------------------------------------
# Each test gets the value here and that in the source, and returns whether programs would notice the difference.


def _is_lower(ours: str, theirs: str) -> bool:
    return int(ours) < int(theirs)


def _is_higher(ours: str, theirs: str) -> bool:
    return int(ours) > int(theirs)


def _is_off(ours: str, theirs: str) -> bool:
    return ours in ("off", "false") and theirs not in ("off", "false")


def _is_other(ours: str, theirs: str) -> bool:
    return theirs not in ("", ours)


def _is_stricter_auth(ours: str, theirs: str) -> bool:
    # By default, only Kafka clients are asked for a certificate.
    return ours != theirs and (ours in ("off", "required") or (not ours and theirs != "off"))


_LISTENERS = "kafka", "schemas.http", "kafka.external.listen", "http.external.listen"
_RULES: dict[str, dict[str, Callable[[str, str], bool]]] = {
    "some clients would find no listener": dict.fromkeys(_LISTENERS, _is_off),
    "logins with an identity provider's tokens could fail": {
        **dict.fromkeys(("oauth.issuer", "oauth.audience", "oauth.principal.claim", "oauth.roles.claim"), _is_other),
        "oauth.super": _is_off,
    },
    "logins over TLS could fail": {
        "tls.client.auth": _is_stricter_auth,
        "ssl.principal.mapping.rules": _is_other,
    },
    "requests that the source accepts could be refused": {
        "auto.create.topics.enable": _is_off,
        "connections.max": _is_lower,
        "delete.topic.enable": _is_off,
        "frame.bytes.max": _is_lower,
        "group.consumer.max.size": _is_lower,
        "group.max.groups": _is_lower,
        "group.max.session.timeout.ms": _is_lower,
        "group.max.size": _is_lower,
        "group.min.session.timeout.ms": _is_higher,
        "group.share.max.size": _is_lower,
        "group.streams.max.size": _is_lower,
        "kafka.request.bytes.max": _is_lower,
        "offset.metadata.max.bytes": _is_lower,
        "transaction.max.timeout.ms": _is_lower,
    },
    "groups would lose their offsets or jobs sooner": dict.fromkeys(
        ("offsets.retention.minutes", "group.share.record.lock.duration.ms", "group.share.delivery.count.limit"),
        _is_lower,
    ),
    # Mirrored topics get the source's values as configs of their own.
    "new topics would get other defaults": {
        **dict.fromkeys(("num.partitions", "log.cleanup.policy", "log.retention.ms", "log.retention.bytes"), _is_other),
        "message.max.bytes": _is_lower,
    },
}


def _of_settings(here: Mapping[str, set[str]], there: Mapping[str, set[str]]) -> Iterator[tuple[str, str]]:
    for effect, tests in _RULES.items():
        differences, of_nodes, of_cluster = [], list[str](), list[str]()
        for name in sorted(tests.keys() & here.keys() & there.keys()):
            # Programs already cope with the strictest node of the source.
            if worse := [ours for ours in here[name] if all(tests[name](ours, theirs) for theirs in there[name])]:
                differences.append(f"{name} is {min(worse) or 'not set'}")
                wanted = "HOST:PORT" if name in _LISTENERS else min(there[name])
                (of_cluster if name in NEWEST_TABLES.broker else of_nodes).append(f"{name}={wanted}")
        if differences:
            remedies = [f"Restart the nodes with {', '.join(of_nodes)}, as in the source."] * bool(of_nodes)
            remedies += [f"Run: ottla config set {' '.join(of_cluster)}"] * bool(of_cluster)
            yield f"{effect}: here, {', and '.join(differences)}", " ".join(remedies)
