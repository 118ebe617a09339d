"""How a client reaches its cluster: with which login, and with or without TLS."""

import os
import ssl
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from ottla.protocol.addresses import Address

from .login import Credentials, TokenFunction, credentials_of
from .saved_logins import saved_login
from .tls import tls_context


class ConnectOptions(NamedTuple):
    """The login of a client, and the TLS context of its connections. None stands for neither."""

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
    """Return what these arguments say, or else the environment, or else a login that `ottla login` has kept.

    Raises ConfigError.
    """
    saved = saved_login(servers)
    credentials = credentials_of(user, password, token)
    tls = tls_context(ca, cert, key, None if saved is None else saved.ca)
    if credentials is None and cert is None and not os.environ.get("OTTLA_CERT") and saved is not None:
        credentials = Credentials(token=saved.token)
    return ConnectOptions(credentials, tls)
