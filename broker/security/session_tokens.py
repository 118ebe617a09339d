"""Tokens that a node gives to clients that have logged in with a password. Any node of the cluster accepts them.

"s1." and in URL-safe base64:
| expires_at_ms: u64 | the user's version: u64 | MAC: 32 bytes | the user's name |

No node stores them. They only open connections, so they live for a few minutes.

The console's tokens begin with "c1." and have another key. They live for a working day, and requests end with them.
Unlike the password, they cannot make other tokens or change the password.
"""

import hmac
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode

from .accounts import Accounts, Authentication

PREFIX, CONSOLE_PREFIX = "s1.", "c1."
LIFE_MS, CONSOLE_LIFE_MS = 600_000, 12 * 3_600_000
_FIXED = struct.Struct(">QQ32s")


class SessionTokens:
    """Makes and checks tokens. All nodes have the same ``key``, which they derive from the cluster's secret."""

    def __init__(self, accounts: Accounts, key: bytes, *, of_console: bool = False) -> None:
        self._of_console = of_console
        self.prefix, self.life_ms = (CONSOLE_PREFIX, CONSOLE_LIFE_MS) if of_console else (PREFIX, LIFE_MS)
        self._accounts = accounts
        self._key = key

    def make(self, login: Authentication, now_ms: int) -> str:
        """Return a token for a client that has just logged in."""
        name, expires_at_ms = login.user.encode(), now_ms + self.life_ms
        mac = self._mac(expires_at_ms, login.version, name)
        return self.prefix + urlsafe_b64encode(_FIXED.pack(expires_at_ms, login.version, mac) + name).decode()

    def login(self, token: str, now_ms: int) -> Authentication | None:
        """Return the login that the token stands for. None if the token is not valid, or the user has changed."""
        try:
            data = urlsafe_b64decode(token.removeprefix(self.prefix))
            expires_at_ms, version, mac = _FIXED.unpack_from(data)
            name = data[_FIXED.size :]
            user = name.decode()
        except (ValueError, struct.error):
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
