"""Opens a node's Kafka ports and determines their advertised addresses."""

import errno
from dataclasses import dataclass
from typing import TYPE_CHECKING

import structlog

from ottla.log.environment.chance import RandomSource
from ottla.log.environment.clock import Clock
from ottla.protocol.errors import OttlaError
from ottla.raft.metadata.image import KAFKA, KAFKA_EXTERNAL, Listener

from ..concurrency.budgets import Budgets
from ..listener_addresses import is_loopback
from ..observability.metrics import Metrics
from ..security.issuer.tokens import IssuedTokens
from ..settings import Settings, option_of

if TYPE_CHECKING:
    from ..lifecycle.assembly import Components
    from .door import KafkaServer

log = structlog.get_logger(__name__)


class KafkaPortTaken(OttlaError):
    """The node cannot listen on a Kafka port. ``setting`` is the settings field with its address."""

    setting = "kafka"


@dataclass(frozen=True, slots=True)
class KafkaListener:
    """A node's open Kafka ports.

    ``port`` is that of the ``kafka`` setting, and ``listener`` its advertised address, as registered with the quorum.
    ``external`` is the advertised address of the external port, if there is one.
    """

    door: "KafkaServer"
    port: int
    listener: Listener
    external: Listener | None = None

    @property
    def listeners(self) -> tuple[Listener, ...]:
        """All advertised addresses."""
        return (self.listener,) if self.external is None else (self.listener, self.external)

    def serve(
        self,
        parts: "Components",
        settings: Settings,
        secret: bytes | None,
        clock: Clock,
        chance: RandomSource,
        issued: IssuedTokens | None = None,
    ) -> None:
        """Start to serve clients, because the node is ready.

        ``secret`` is that of the cluster, if there is one. ``issued`` checks the tokens of another issuer.
        """
        from .door import KafkaComponents
        from .logins import SaslAuthenticator
        from .view import BrokerView

        view = BrokerView(parts.api, parts.node_id, lambda: parts.manager.image, lambda: parts.quorum.leader_id)
        session_ms_max = settings.connections_max_reauth_ms
        logins = SaslAuthenticator(lambda: parts.manager.image, secret, clock, chance, session_ms_max, issued)
        self.door.serve(KafkaComponents(view, lambda: parts.logs.has_room, parts.logs.wait_for_room, logins))
        parts.on_security.append(self.door.security_changed)
        parts.api.clients.ports.append(self.door.connections)


async def open_kafka(settings: Settings, metrics: Metrics, budgets: Budgets) -> KafkaListener | None:
    """Open the Kafka ports. Returns None if the Kafka listener is off. Raises KafkaPortTaken."""
    address = settings.kafka_address
    if address is None:
        return None
    from .door import KafkaServer  # not needed if the Kafka listener is off

    door = KafkaServer(settings, metrics, budgets)
    port = await _bind(door, address, KAFKA, "kafka")
    host, told = settings.advertised_kafka(port)
    if host and is_loopback(host) and not is_loopback(address[0]):
        log.warning(
            "kafka.advertised.loopback",
            listening=f"{address[0]}:{port}",
            told=f"{host}:{told}",
            hint="Clients on other machines would connect to themselves. Set --advertise or kafka.advertise.",
        )
    return KafkaListener(door, port, Listener(KAFKA, told, host), await _open_external(door, settings))


async def _open_external(door: "KafkaServer", settings: Settings) -> Listener | None:
    address = settings.kafka_external_address
    if address is None:
        return None
    port = await _bind(door, address, KAFKA_EXTERNAL, "kafka_external_listen")
    host, told = settings.advertised_external_kafka(port)
    return Listener(KAFKA_EXTERNAL, told, host)


async def _bind(door: "KafkaServer", address: tuple[str, int], listener: str, setting: str) -> int:
    """Open one port. If that fails, close the others and raise KafkaPortTaken."""
    try:
        return await door.bind(*address, listener)
    except OSError as error:
        await door.close()
        option = option_of(setting)
        taken = KafkaPortTaken(
            f"The node cannot listen on {address[0]}:{address[1]}: {error.strerror or error}.",
            code="OTTLA-PORT-IN-USE" if error.errno == errno.EADDRINUSE else "OTTLA-CANNOT-LISTEN",
            hint=f"Use {option}HOST:PORT, or {option}off, or stop the process that uses the port.",
        )
        taken.setting = setting
        raise taken from error
