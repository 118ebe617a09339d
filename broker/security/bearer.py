"""Logins with a token: over HTTP, and with SASL OAUTHBEARER (RFC 7628).

client   | n,[a=AUTHZID], | 1 | auth=Bearer TOKEN | 1 | more of the form KEY=VALUE, each with a 1 after it | 1 |
server   | nothing, or {"status":"invalid_token"} |
client   | 1 |                                       only after an error, which the server then confirms
"""

import hashlib
from base64 import urlsafe_b64decode
from collections.abc import Awaitable, Callable

from .accounts import Accounts, Authentication, LoginFailed, SaslStep, check_authzid
from .issuer.tokens import IssuedTokens

TOKEN_BYTES = 32
INVALID_TOKEN = b'{"status":"invalid_token"}'


class Tokens:
    """Finds out whom a token logs in. It is one of this cluster, or of another issuer if ``issued`` checks those.

    ``now_ms`` is the time of day.
    """

    def __init__(self, accounts: Accounts, now_ms: Callable[[], int], issued: IssuedTokens | None = None) -> None:
        self._accounts = accounts
        self._now_ms = now_ms
        self._issued = issued

    async def login(self, token: bytes) -> Authentication:
        """Return the login. Raises LoginFailed or TooManyLogins."""
        if token.count(b".") != 2:
            own = login_by_token(self._accounts, token, self._now_ms())
            if own is None:
                raise LoginFailed("", "the token is unknown or has expired")
            return own
        if self._issued is None:
            raise LoginFailed("", "the token is of another issuer, and the node has no setting oauth.issuer")
        login = await self._issued.login(token.decode(errors="replace"))
        if not self._accounts.is_valid(login):
            raise LoginFailed(login.user, "a token of another issuer logs in no super user without oauth.super")
        return login


class BearerExchange:
    """One login. ``login`` finds out whom a token logs in. It raises LoginFailed or TooManyLogins."""

    def __init__(self, login: Callable[[bytes], Awaitable[Authentication]]) -> None:
        self._login = login
        self._failed: LoginFailed | None = None

    async def respond(self, message: bytes) -> SaslStep:
        """Return the answer to the client's next message. Raises LoginFailed or TooManyLogins."""
        if self._failed is not None:
            raise self._failed
        authzid, token = _read(message)
        try:
            login = await self._login(token)
        except LoginFailed as failed:
            self._failed = failed
            return SaslStep(INVALID_TOKEN)
        check_authzid(authzid, login.user)
        return SaslStep(b"", login)


def _read(message: bytes) -> tuple[str, bytes]:
    """Return the authzid and the token. Raises LoginFailed."""
    header, *pairs = message.split(b"\x01")
    flag, _, authzid = header.removesuffix(b",").partition(b",")
    tokens = [value for key, _, value in (pair.partition(b"=") for pair in pairs) if key == b"auth"]
    if flag != b"n" or not header.endswith(b",") or pairs[-2:] != [b"", b""] or len(tokens) != 1:
        raise LoginFailed("", "the message of OAUTHBEARER is not valid")
    scheme, _, token = tokens[0].partition(b" ")
    if scheme.lower() != b"bearer":
        raise LoginFailed("", "the client has another kind of token")
    return authzid.removeprefix(b"a=").decode(errors="replace"), token.strip()


def login_by_token(accounts: Accounts, token: bytes, now_ms: int) -> Authentication | None:
    """Return the login with a token, which is 32 bytes in URL-safe base64. None if the token is not valid."""
    try:
        raw = urlsafe_b64decode(token.rstrip(b"=") + b"=")
    except ValueError:
        return None
    digest = hashlib.sha256(raw).digest()
    known = accounts.security.tokens.get(digest)
    if len(raw) != TOKEN_BYTES or known is None or known.expires_at_ms <= now_ms:
        return None
    login = accounts.login(known.user)
    return None if login is None else login._replace(token=digest, expires_at_ms=known.expires_at_ms)
