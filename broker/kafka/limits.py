"""Limits of one Kafka connection."""

from dataclasses import dataclass

from ..settings import Settings


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits of one connection, and the ``http_port`` that a client who sends HTTP should use. 0 means unknown.

    The connection is not read while ``requests`` or ``request_bytes`` are unanswered. ``first_s`` is the time until the
    first request. ``frame_timeout_s`` is the time for a request to be complete, and for a client to read on.
    """

    requests: int
    request_bytes: int
    frame_bytes: int
    first_s: float
    frame_timeout_s: float
    idle_s: float
    http_port: int = 0


def limits_of(settings: Settings) -> ConnectionLimits:
    """Return the limits that the settings define."""
    return ConnectionLimits(
        requests=settings.stream_requests_max,
        request_bytes=settings.stream_inflight_bytes_max,
        frame_bytes=settings.frame_bytes_max,
        first_s=settings.handshake_timeout_ms / 1000,
        frame_timeout_s=settings.stream_send_timeout_ms / 1000,
        idle_s=settings.connections_max_idle_ms / 1000,
        http_port=settings.http_address[1],
    )
