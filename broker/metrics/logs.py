"""Sets up structured logging to standard error, changes the log level at run time, and logs failed TLS handshakes."""

import asyncio
import io
import logging
import re
import ssl
import sys
from collections.abc import Callable
from typing import TextIO

import structlog
from aiohttp.http_exceptions import HttpProcessingError

from ottla.log.model import BrokerId
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage
from ottla.wire.port import Port, PortLimits

from ..settings import Settings

log = structlog.get_logger(__name__)


def _is_ours(record: logging.LogRecord) -> bool:
    """Log filter that drops the tracebacks about malformed or abandoned HTTP requests, which could flood the log."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | ConnectionResetError))


HIDDEN = "[hidden]"
_SECRETS = frozenset({"password", "secret", "token", "authorization", "cookie", "auth_bytes"})
_USER_IN_URL = re.compile(r"(?<=://)[^/\s@]*@")


def without_secrets(
    logger: structlog.types.WrappedLogger, method: str, event: structlog.types.EventDict
) -> structlog.types.EventDict:
    """Redact a log event: mask fields whose names suggest a secret, and strip credentials from URLs."""
    for name, value in event.items():
        if name.lower() in _SECRETS:
            event[name] = HIDDEN
        elif isinstance(value, str) and "://" in value:
            event[name] = _USER_IN_URL.sub("", value)
    return event


def draw_traceback(line: TextIO, failure: structlog.types.ExcInfo) -> None:
    """Write a traceback with colours and local variables to ``line``, for logs on a terminal.

    The library ``rich`` is imported lazily. If that fails, or a file cannot be opened, the traceback is plain.
    """
    try:
        from rich.console import Console
        from rich.traceback import Traceback

        drawn = io.StringIO()
        traceback = Traceback.from_exception(*failure, show_locals=True, width=None, word_wrap=True)
        Console(file=drawn, color_system="truecolor").print(traceback)
    except ImportError, OSError:
        structlog.dev.plain_traceback(line, failure)
    else:
        line.write(f"\n{drawn.getvalue()}")


def configure_logs(level: str) -> None:
    """Send log messages of ``level`` or higher to standard error: as text on a terminal, and otherwise as JSON."""
    shared: list[structlog.types.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        without_secrets,
    ]
    terminal = sys.stderr.isatty()
    renderer: structlog.types.Processor = (
        structlog.dev.ConsoleRenderer(exception_formatter=draw_traceback)
        if terminal
        else structlog.processors.JSONRenderer()
    )
    last: list[structlog.types.Processor] = [structlog.stdlib.ProcessorFormatter.remove_processors_meta]
    if not terminal:
        last.append(structlog.processors.format_exc_info)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(structlog.stdlib.ProcessorFormatter(foreign_pre_chain=shared, processors=[*last, renderer]))
    logging.basicConfig(handlers=[handler], level=level.upper(), force=True)
    for noisy in ("asyncio", "aiohttp.access", "pysyncobj"):
        logging.getLogger(noisy).setLevel("WARNING")
    logging.getLogger("aiohttp.server").addFilter(_is_ours)
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=True,
    )


def set_log_level(level: str) -> None:
    """Change the log level of the whole process."""
    logging.getLogger().setLevel(level.upper())


# --- Log level --------------------------------------------------------------------------------------------------------
# The log level of a running node, which ``log.level`` in the cluster's metadata can change for one node or for all.

LOG_LEVEL = "log.level"


class LogLevel:
    """Calls ``set_level`` when the log level changes. ``at_start`` applies while the metadata has no ``log.level``."""

    def __init__(self, broker: BrokerId, at_start: str, set_level: Callable[[str], None]) -> None:
        self._broker = str(broker)
        self._at_start = at_start
        self._set_level = set_level
        self._present = at_start

    def follow(self, image: MetadataImage) -> None:
        configs = image.broker_configs
        for key in (self._broker, ALL_BROKERS):
            if (level := configs.get(key, {}).get(LOG_LEVEL)) is not None:
                break
        else:
            level = self._at_start
        if level != self._present:
            self._present = level
            self._set_level(level)


# --- TLS failures -----------------------------------------------------------------------------------------------------
# Logs why clients cannot connect by TLS, since many of them do not report it.

INTERVAL_S = 60.0


class TlsFailures:
    """Logs failed handshakes, at most one a minute."""

    def __init__(self) -> None:
        self._quiet_until_s = 0.0

    def note(self, host: str, error: Exception) -> None:
        """Log a TLS error, unless one was logged recently. Other errors, such as a disconnect, are ignored."""
        now_s = asyncio.get_running_loop().time()
        if not isinstance(error, ssl.SSLError) or now_s < self._quiet_until_s:
            return
        self._quiet_until_s = now_s + INTERVAL_S
        reason = (error.reason or str(error)).lower().replace("_", " ")
        hint = "The client does not trust this node's certificate, or has another name for it." * ("alert" in reason)
        log.warning("tls.handshake.failed", host=host, reason=reason, hint=hint)


def port_of(settings: Settings, protocol: Callable[[], asyncio.BaseProtocol], limits: PortLimits) -> Port:
    """Create an unopened ``Port`` with the settings' handshake timeout and connection limit. It logs TLS failures."""
    return Port(
        protocol,
        first_s=settings.handshake_timeout_ms / 1000,
        waiting_max=settings.connections_max,
        on_failed=TlsFailures().note,
        limits=limits,
        name=settings.advertised_host,
    )
