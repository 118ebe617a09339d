"""Logs why clients cannot connect by TLS, since many of them do not say."""

import asyncio
import ssl
from collections.abc import Callable

import structlog

from ottla.wire.port import Port, PortLimits

from ..settings import Settings

log = structlog.get_logger(__name__)

INTERVAL_S = 60.0


class TlsFailures:
    """Logs failed handshakes, at most one a minute."""

    def __init__(self) -> None:
        self._quiet_until_s = 0.0

    def note(self, host: str, error: Exception) -> None:
        """Log one failure. Clients that just leave are none."""
        now_s = asyncio.get_running_loop().time()
        if not isinstance(error, ssl.SSLError) or now_s < self._quiet_until_s:
            return
        self._quiet_until_s = now_s + INTERVAL_S
        reason = (error.reason or str(error)).lower().replace("_", " ")
        hint = "The client does not trust this node's certificate, or has another name for it." * ("alert" in reason)
        log.warning("tls.handshake.failed", host=host, reason=reason, hint=hint)


def port_of(settings: Settings, protocol: Callable[[], asyncio.BaseProtocol], limits: PortLimits) -> Port:
    """Return a port with the limits that the settings define."""
    return Port(
        protocol,
        first_s=settings.handshake_timeout_ms / 1000,
        waiting_max=settings.connections_max,
        on_failed=TlsFailures().note,
        limits=limits,
    )
