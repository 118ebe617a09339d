"""Logs clients in at the HTTP port: with a password, with a token, or in two requests with SCRAM (RFC 5802).

No state is kept between the two requests. The client repeats its first message, and the node derives the same nonce
again from this message and the time at which it was sent.
"""

import hmac
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import nullcontext
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.protocol.security.scram import SECRET_OWNER
from ottla.raft.metadata.image import Security
from ottla.wire.tls import NOBODY, CertifiedUser

from .access import ANONYMOUS, AccessControl, Caller, is_private
from .accounts import NO_ROLES, REVOKED, AccountsAndOwner, Authentication, LoginFailed, certified_login
from .audit import SecurityLog
from .issuer.tokens import IssuedTokens
from .plain import Passwords, read_plain
from .scram import ScramExchange
from .tokens import SessionTokens, Tokens

CHALLENGE_MS = 30_000
"""A client must respond to a challenge within this time."""
KEY_BYTES = 32
YEAR_S = 366 * 86_400.0
"""The most that ``left_s`` returns, since timers of the event loop cannot be much longer."""
BY_HTTP = "HTTP"
"""The ``Caller.program`` of clients for whom a node sends requests."""
HINT = "Send 'Authorization: Bearer TOKEN'; see docs/guides/security.md."


class UsersNotLoaded(Exception):
    """The node is starting, and cannot tell valid logins from wrong ones. The client should try again."""


class Challenge(NamedTuple):
    """The server's first SCRAM message, and when it was created."""

    text: str
    made_ms: int


class ScramResult(NamedTuple):
    """The server's final SCRAM message, and a short-lived session token with which the client opens connections."""

    text: str
    token: str


class HttpLogins:
    """Authenticates the clients of the HTTP port.

    ``secret`` is the cluster secret, if any. ``issued`` verifies the tokens of an external identity provider.
    Until ``has_users`` returns True, only the owner of the secret can log in; others get UsersNotLoaded.
    """

    def __init__(
        self,
        security: Callable[[], Security],
        secret: bytes | None,
        clock: Clock,
        rng: RandomSource,
        security_log: SecurityLog | None = None,
        issued: IssuedTokens | None = None,
        has_users: Callable[[], bool] = lambda: True,
    ) -> None:
        self._has_users = has_users
        self.access = AccessControl(security, security_log)
        self._clock = clock
        key = rng.token_bytes(KEY_BYTES) if secret is None else hmac.digest(secret, b"http logins", "sha256")
        self._nonces = hmac.digest(key, b"nonces", "sha256")
        self._accounts = AccountsAndOwner(security, key, secret)
        self._issued = issued
        self._tokens = Tokens(self._accounts, clock.now_ms, issued)
        self._sessions = SessionTokens(self._accounts, hmac.digest(key, b"tokens", "sha256"))
        self._of_console = SessionTokens(self._accounts, hmac.digest(key, b"console", "sha256"), of_console=True)
        self._passwords = Passwords(
            self._accounts, rng.token_bytes(KEY_BYTES), clock.monotonic, lambda: self.access.log.hashing
        )
        self._failed = self.access.log.failed

    def left_s(self, login: Authentication | None) -> float | None:
        """Return the seconds until a login expires, at most YEAR_S, or None if it has no expiry time."""
        if login is None or login.expires_at_ms is None:
            return None
        return min((login.expires_at_ms - self._clock.now_ms()) / 1000, YEAR_S)

    def console_token(self, login: Authentication) -> str:
        """Return the token that a browser keeps in place of the password."""
        return self._of_console.make(login, self._clock.now_ms())

    def close(self) -> None:
        if self._issued is not None:
            self._issued.close()
        self.access.log.hashing.close()

    def _require_users(self, user: str) -> None:
        if user != SECRET_OWNER and not self._has_users():
            raise UsersNotLoaded("this node is starting, and has not read its users yet")

    # --- callers -----------------------------------------------------------------------------------------------------

    async def caller(
        self,
        authorization: str | None,
        host: str,
        program: str = "",
        *,
        has_tls: bool = False,
        certified: CertifiedUser = NOBODY,
    ) -> Caller:
        """Return the sender of a request with this ``Authorization`` header. Raises LoginFailed or TooManyLogins.

        Without the header, it is the ``certified`` user, whom the client's certificate names. Security mode ``open``
        ignores both, and the sender is anonymous. ``program`` is the name that the client's software reports.
        """
        login = None if self.access.mode == "open" else certified_login(certified)
        if login is not None:
            self._require_users(login.user)
            if not self._accounts.is_valid(login):  # also with a password, since a certificate may be required
                self.access.log.login_failed(self.of_login(None, host, program, has_tls=has_tls), login.user, REVOKED)
                if self.access.is_on:
                    raise LoginFailed(login.user, REVOKED)
                login = None
        if authorization is None or self.access.mode == "open":
            caller = self.of_login(login, host, program, has_tls=has_tls)
            if login is not None:
                self.access.log.trial.logged_in(caller, ANONYMOUS)
            return caller
        kind, _, text = authorization.partition(" ")
        is_password = kind.lower() == "basic"  # a token cannot be guessed, so its refusal need not wait
        with self._failed.attempt(host) if is_password else nullcontext():
            try:
                login = await self._login(kind.lower(), text.strip(), host, has_tls=has_tls)
            except LoginFailed as failed:
                self._require_users(failed.user)
                anonymous = self.of_login(None, host, program, has_tls=has_tls)
                self.access.log.login_failed(anonymous, failed.user, str(failed))
                if self.access.mode == "trial":
                    return anonymous
                if is_password:
                    await self._failed.wait(host, failed.user)
                raise
        self._require_users(login.user)
        caller = self.of_login(login, host, program, has_tls=has_tls)
        self.access.log.trial.logged_in(caller, ANONYMOUS)
        return caller

    def is_of_secret_owner(self, authorization: str) -> bool:
        """Return whether an ``Authorization`` header has the session token of a login with the cluster's secret."""
        token = authorization.partition(" ")[2].strip()
        login = self._sessions.login(token, self._clock.now_ms()) if token.startswith(self._sessions.prefix) else None
        return login is not None and login.user == SECRET_OWNER

    def of_login(self, login: Authentication | None, host: str, program: str, *, has_tls: bool = False) -> Caller:
        """Build the Caller for a login. One who has logged in with the cluster's secret counts as a node."""
        is_node = login is not None and login.user == SECRET_OWNER
        return Caller(self.access, self._accounts, host, login, is_node=is_node, program=program, has_tls=has_tls)

    def node(
        self, principal: str = "", host: str = "", roles: frozenset[str] = NO_ROLES, *, has_tls: bool = True
    ) -> Caller:
        """Return the caller for an authenticated node: the node itself, or the ``principal`` for whom it acts."""
        caller = Caller(
            self.access,
            self._accounts,
            host,
            principal=principal,
            roles=roles,
            is_node=not principal,
            program=BY_HTTP,
            has_tls=has_tls,
        )
        caller.is_from_node = True
        if caller.principal != ANONYMOUS:
            self.access.log.trial.logged_in(caller, ANONYMOUS)
        return caller

    async def _login(self, kind: str, text: str, host: str, *, has_tls: bool) -> Authentication:
        if kind == "basic":
            if not is_private(host, has_tls=has_tls):
                raise LoginFailed(
                    "", "a password is accepted only from this machine, or over TLS; use https or a token"
                )
            try:
                name, _, password = b64decode(text, validate=True).partition(b":")
            except ValueError:
                raise LoginFailed("", "the Authorization header is not valid") from None
            self._require_users(name.decode(errors="replace"))  # they may arrive while the password is hashed
            login = await self._passwords.check(read_plain(b"\0" + name + b"\0" + password))
            self._failed.succeeded(host, login.user)
            return login
        if kind != "bearer":
            raise LoginFailed("", "the Authorization header has neither a token nor a password")
        signer = next((each for each in (self._sessions, self._of_console) if text.startswith(each.prefix)), None)
        if signer is None:
            return await self._tokens.login(text.encode(errors="replace"))
        session = signer.login(text, self._clock.now_ms())
        if session is None:
            raise LoginFailed("", "the token is unknown or has expired")
        return session

    # --- SCRAM -------------------------------------------------------------------------------------------------------

    def challenge(self, first: str) -> Challenge:
        """Return the challenge for the client's first SCRAM message. Raises LoginFailed."""
        made_ms = self._clock.now_ms()
        exchange = self._exchange(first, made_ms)
        step = exchange.respond(first.encode())
        self._require_users(exchange.user)
        return Challenge(step.response.decode(), made_ms)

    async def prove(self, first: str, made_ms: int, last: str, host: str) -> ScramResult:
        """Verify the client's final SCRAM message, and issue a session token. Raises LoginFailed or TooManyLogins."""
        now_ms = self._clock.now_ms()
        with self._failed.attempt(host):
            try:
                if not 0 <= now_ms - made_ms <= CHALLENGE_MS:
                    raise LoginFailed("", "the login took too long")
                exchange = self._exchange(first, made_ms)
                exchange.respond(first.encode())
                self._require_users(exchange.user)
                step = exchange.respond(last.encode())
            except LoginFailed as failed:
                self.access.log.login_failed(self.of_login(None, host, ""), failed.user, str(failed))
                await self._failed.wait(host, failed.user)
                raise
        assert step.login is not None
        self._failed.succeeded(host, step.login.user)
        return ScramResult(step.response.decode(), self._sessions.make(step.login, now_ms))

    def _exchange(self, first: str, made_ms: int) -> ScramExchange:
        created = made_ms.to_bytes(8, "big", signed=True)
        nonce = urlsafe_b64encode(hmac.digest(self._nonces, created + first.encode(), "sha256")[:27]).decode()
        return ScramExchange("SCRAM-SHA-256", self._accounts, nonce)
