"""Decides when a node serves TLS, and with which certificate."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from ottla.common.cluster_clock import ClusterClock
from ottla.protocol.nodes import PlainClient, TlsDescription
from ottla.raft.membership.identity import DirectoryIdentity
from ottla.raft.metadata.image import MetadataImage, Security

from ..settings import Settings
from ..tls.certificates import Certificates, ConfiguredFiles, OwnCertificate, names_of_this_machine
from ..tls.client_names import client_certificates
from ..tls.contexts import NODE_URI, BadCertificate, CertificateFiles
from .startup import exposed_files

DIRECTORY = "tls"
PLAIN_CLIENTS_MAX = 100
WILDCARDS = frozenset({"", "0.0.0.0", "::"})


class NodeCertificate:
    """This node's TLS certificate.

    A certificate that the settings name is used from the start. Otherwise the cluster's own CA issues one as soon as
    the security mode is not ``open``.
    """

    def __init__(
        self, certificates: Certificates, settings: Settings, secret: bytes | None, clock: ClusterClock
    ) -> None:
        self._certificates = certificates
        self._settings = settings
        self._secret = secret
        self._clock = clock
        self._clients = client_certificates(settings.tls_client_auth, settings.ssl_principal_mapping_rules)
        if settings.tls_cert is not None:
            key, ca = (None if name is None else Path(name) for name in (settings.tls_key, settings.tls_ca))
            certificates.source = ConfiguredFiles(CertificateFiles(Path(settings.tls_cert), key, ca), self._clients)
        elif secret is None:
            certificates.problem = "the nodes have no secret, from which they would derive a CA"

    async def begin(self, identity: DirectoryIdentity, security: Security) -> None:
        """Serve TLS if the settings name a certificate, or if the security mode is not ``open``.

        Raises BadCertificate if the configured certificate files cannot be used.
        """
        self.belong(identity)
        if self._settings.tls_cert is not None:
            await self._certificates.begin()
        elif security.mode != "open" and identity.cluster_id is not None:
            with suppress(BadCertificate):  # it tries again while it runs
                await self._certificates.begin()

    def describe(self, image: MetadataImage, clients: Iterable[PlainClient]) -> TlsDescription:
        """Describe the certificate, and the ``clients`` that still use plain text."""
        now, plain = self._certificates.now, tuple(sorted(set(clients)))[:PLAIN_CLIENTS_MAX]
        problem = self._certificates.problem if self._certificates.is_wanted else ""
        exposed = tuple(path for _, path in exposed_files(self._settings))
        description = TlsDescription(None, "", (), problem, image.security.needs_tls, plain, exposed)
        if now is None:
            return description
        digest = now.server.certificate.hex()
        others = tuple(sorted(now.other_ca_users)) if now.uri and self._settings.secret_file_previous else None
        return replace(
            description, expires_ms=now.expires_ms, fingerprint=digest, names=now.names, other_ca_users=others
        )

    def belong(self, identity: DirectoryIdentity) -> None:
        """Once the node is in a cluster, have the cluster's CA issue its certificate, unless one is configured."""
        cluster_id, node_id = identity.cluster_id, identity.node_id
        if cluster_id is None or node_id is None:
            return
        if self._settings.tls_cert is None and self._secret is not None:
            self._certificates.source = OwnCertificate(
                Path(self._settings.data) / DIRECTORY,
                self._secret,
                f"node {node_id}",
                f"{NODE_URI}{cluster_id}:node:{node_id}",
                self._names(),
                self._clock.now_ms,
                self._clients,
                lambda: self._clock.disagrees,
            )

    def follow(self, security: Security) -> None:
        if security.mode != "open":
            self._certificates.want()

    def _names(self) -> set[str]:
        """Return all names by which clients may know this node."""
        settings = self._settings
        configured = [*settings.http_hosts, *(settings.tls_names or "").split(",")]
        if settings.kafka_address is not None:
            configured.append(settings.advertised_kafka(1)[0])
        if settings.kafka_external_address is not None:
            configured.append(settings.advertised_external_kafka(1)[0])
        return {name.strip() for name in configured if name.strip() not in WILDCARDS} | names_of_this_machine()
