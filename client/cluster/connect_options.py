"""The connection options of a client: its bootstrap servers, its credentials and TLS."""

import os
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ottla.common.addresses import has_port, split_address
from ottla.common.errors import ConfigError
from ottla.protocol.addresses import Address

from .login import Credentials, TokenFunction, credentials_of, current_cluster, saved_login
from .tls import tls_context


class ConnectOptions(NamedTuple):
    """A client's credentials (None without a login) and TLS context (None without TLS)."""

    credentials: Credentials | None
    tls: ssl.SSLContext | None


def reach(
    servers: Iterable[Address],
    *,
    user: str | None = None,
    password: str | None = None,
    token: str | TokenFunction | None = None,
    ca: str | Path | None = None,
    cert: str | Path | None = None,
    key: str | Path | None = None,
) -> ConnectOptions:
    """Return credentials and TLS from the arguments, else the environment, else `ottla login`. Raises ConfigError."""
    addresses = tuple(servers)

    def read_saved_ca() -> str | None:
        current = saved_login(addresses)
        return None if current is None else current.ca

    saved = saved_login(addresses)
    credentials = credentials_of(user, password, token)
    tls = tls_context(ca, cert, key, None if saved is None else saved.ca, read_saved_ca=read_saved_ca)
    if credentials is None and cert is None and not os.environ.get("OTTLA_CERT") and saved is not None:
        credentials = Credentials(token=saved.token)
    return ConnectOptions(credentials, tls)


# --- servers ----------------------------------------------------------------------------------------------------------
# Parses server lists such as ``host:port,host:port``.

DEFAULT_PORT = 7080
DEFAULT_SERVERS = "$OTTLA_SERVERS"
"""The sentinel for ``default_servers()``. None is refused instead, since it usually comes from a missing setting."""


def default_servers() -> str:
    """Return the servers in OTTLA_SERVERS, else the current cluster, else the default port on 127.0.0.1.

    Every entry point that is given no address calls this. A test cluster overrides it (overrides.py).
    """
    return os.environ.get("OTTLA_SERVERS") or current_cluster() or f"127.0.0.1:{DEFAULT_PORT}"


def parse_servers(servers: str | Iterable[str]) -> tuple[Address, ...]:
    """Parse a comma-separated string or a sequence of addresses. The default port is 7080. Raises ConfigError."""
    texts = servers.split(",") if isinstance(servers, str) else _several(servers)
    addresses = tuple(_address(text.strip()) for text in texts if text.strip())
    if not addresses:
        raise ConfigError("the server list is empty.", hint="Give HOST:PORT, or several separated by commas.")
    return addresses


def _several(servers: Any) -> list[str]:
    texts = list(servers) if isinstance(servers, Iterable) else [servers]
    if not isinstance(servers, Mapping) and all(isinstance(text, str) for text in texts):
        return texts
    raise ConfigError(f"servers is {servers!r:.100}.", hint='Give a string "HOST:PORT[,HOST:PORT]" or a list.')


def _address(text: str) -> Address:
    scheme, is_url, rest = text.partition("://")
    if is_url:
        hint = f"Leave {scheme}:// out: {rest.partition('/')[0]}"
        raise ConfigError(f"{text!r} is a URL, not HOST:PORT.", hint=hint)
    with suppress(ValueError):
        address = Address(*split_address(text if has_port(text) else f"{text}:{DEFAULT_PORT}"))
        if address.port:
            return address
    raise ConfigError(f"{text!r} is not HOST:PORT.", hint="For example 127.0.0.1:7080.")
