"""Logins with a token: over HTTP, and with SASL OAUTHBEARER (RFC 7628).

client   | n,[a=AUTHZID], | 0x01 | auth=Bearer TOKEN | 0x01 | any further KEY=VALUE, each followed by 0x01 | 0x01 |
server   | empty on success, or {"status":"invalid_token"} |
client   | 0x01 |                                    only after that error; the server then fails the login
"""

import hashlib
import hmac
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable

from .accounts import Accounts, Authentication, LoginFailed, SaslStep, check_authzid
from .issuer.tokens import IssuedTokens

TOKEN_BYTES = 32
INVALID_TOKEN = b'{"status":"invalid_token"}'


class Tokens:
    """Authenticates bearer tokens: the cluster's own, and an external issuer's JWTs if ``issued`` is given."""

    def __init__(self, accounts: Accounts, now_ms: Callable[[], int], issued: IssuedTokens | None = None) -> None:
        self._accounts = accounts
        self._now_ms = now_ms
        self._issued = issued

    async def login(self, token: bytes) -> Authentication:
        """Verify a token, and return the login of its user. Raises LoginFailed or TooManyLogins."""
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
    """One SASL OAUTHBEARER exchange. ``login`` maps a token to a login, or raises LoginFailed or TooManyLogins."""

    def __init__(self, login: Callable[[bytes], Awaitable[Authentication]]) -> None:
        self._login = login
        self._failed: LoginFailed | None = None

    async def respond(self, message: bytes) -> SaslStep:
        """Return the response to the client's next SASL message. Raises LoginFailed or TooManyLogins."""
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
    """Parse the client's first OAUTHBEARER message into the authzid and the token. Raises LoginFailed."""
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
    """Return the login of a token's user, or None if the token is invalid. A token is 32 bytes in URL-safe base64."""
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


# --- session tokens ---------------------------------------------------------------------------------------------------
# Tokens that a node gives to clients that have logged in with a password. Any node of the cluster accepts them.
#
# "s1." and in URL-safe base64:
# | expires_at_ms: u64 | the user's version: u64 | MAC: 32 bytes | the user's name |
#
# No node stores them. They only open connections, so they live for a few minutes.
#
# The console's tokens begin with "c1." and have another key. They live for a working day, and requests end with them.
# Unlike the password, they cannot make other tokens or change the password.

PREFIX, CONSOLE_PREFIX = "s1.", "c1."
LIFE_MS, CONSOLE_LIFE_MS = 600_000, 12 * 3_600_000
_FIXED = struct.Struct(">QQ32s")


class SessionTokens:
    """Signs and verifies session tokens. All nodes derive the same ``key`` from the cluster's secret."""

    def __init__(self, accounts: Accounts, key: bytes, *, of_console: bool = False) -> None:
        self._of_console = of_console
        self.prefix, self.life_ms = (CONSOLE_PREFIX, CONSOLE_LIFE_MS) if of_console else (PREFIX, LIFE_MS)
        self._accounts = accounts
        self._key = key

    def make(self, login: Authentication, now_ms: int) -> str:
        name, expires_at_ms = login.user.encode(), now_ms + self.life_ms
        mac = self._mac(expires_at_ms, login.version, name)
        return self.prefix + urlsafe_b64encode(_FIXED.pack(expires_at_ms, login.version, mac) + name).decode()

    def login(self, token: str, now_ms: int) -> Authentication | None:
        """Return a token's login, or None if the token is invalid or expired, or its user's account has changed."""
        try:
            data = urlsafe_b64decode(token.removeprefix(self.prefix))
            expires_at_ms, version, mac = _FIXED.unpack_from(data)
            name = data[_FIXED.size :]
            user = name.decode()
        except ValueError, struct.error:
            return None
        if not hmac.compare_digest(mac, self._mac(expires_at_ms, version, name)) or expires_at_ms <= now_ms:
            return None
        login = (
            Authentication(user, version, None, expires_at_ms, is_console=True)
            if self._of_console
            else Authentication(user, version)
        )
        return login if self._accounts.is_valid(login) else None

    def _mac(self, expires_at_ms: int, version: int, name: bytes) -> bytes:
        return hmac.digest(self._key, struct.pack(">QQ", expires_at_ms, version) + name, "sha256")
