"""Logs clients in at the Kafka ports, and decides which requests a connection may send."""

import math
from base64 import b64encode
from collections.abc import Callable
from typing import get_args

import structlog

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import Mechanism, MetadataImage

from ..security.access import ANONYMOUS, AccessControl, is_private
from ..security.accounts import REVOKED, Accounts, Authentication, LoginFailed, SaslStep
from ..security.issuer.tokens import IssuedTokens
from ..security.plain import Passwords, TooManyLogins, read_plain
from ..security.scram import ScramExchange
from ..security.tokens import BearerExchange, Tokens
from .codec.frames import RequestHeader, response_header
from .codec.sasl import decode_authenticate, decode_handshake, encode_authenticate, encode_handshake
from .request_context import CloseConnection, FinalResponse, KafkaClient, ResponseBuffers
from .sasl import ILLEGAL_SASL_STATE, OAUTHBEARER, PLAIN, SASL_AUTHENTICATION_FAILED, SaslAction, SaslSession
from .versions import ApiKey

log = structlog.get_logger(__name__)

SCRAM: tuple[Mechanism, ...] = get_args(Mechanism)
KEY_BYTES = 32
ADVICE = "Add a user with 'ottla user add NAME', and set the client's sasl.mechanism, user and password."
WARNING_S = 60.0
"""Interval of the warnings about clients that do not log in."""


class SaslAuthenticator:
    """Authenticates Kafka clients by SASL. A session ends after ``session_ms_max``, unless that is 0.

    ``secret`` is the cluster secret, so that all nodes derive the same decoy credentials for an unknown user.
    ``issued`` verifies the tokens of an external identity provider.
    """

    def __init__(
        self,
        image: Callable[[], MetadataImage],
        secret: bytes | None,
        clock: Clock,
        rng: RandomSource,
        session_ms_max: int,
        issued: IssuedTokens | None = None,
    ) -> None:
        self.access = AccessControl(lambda: image().security)
        self._image = image
        self._clock = clock
        self._rng = rng
        self._session_ms_max = session_ms_max
        self._accounts = Accounts(lambda: image().security, secret or rng.token_bytes(KEY_BYTES))
        self._passwords = Passwords(
            self._accounts, rng.token_bytes(KEY_BYTES), clock.monotonic, lambda: self.access.log.hashing
        )
        self._tokens = Tokens(self._accounts, clock.now_ms, issued)
        self._warned_s = -math.inf

    # --- what a connection may do ------------------------------------------------------------------------------------

    def check(self, caller: KafkaClient, key: ApiKey) -> None:
        """Raise CloseConnection if the connection may not send this request now."""
        sasl = caller.sasl
        if sasl is not None and sasl.reaction(key) is not SaslAction.SERVE:
            raise CloseConnection(f"{key.name} came during a login")
        if key is ApiKey.API_VERSIONS:
            return
        if sasl is not None and sasl.ends_at_s < math.inf and self._clock.monotonic() >= sasl.ends_at_s:
            raise CloseConnection("the session has ended, and the client did not log in again")
        if caller.login is None and self.access.mode != "open":
            self.access.log.not_logged_in(self.access.mode, caller)
            if self.access.is_on:
                self._warn("kafka.login.missing", caller, ADVICE)
                raise CloseConnection("the client has not logged in")

    def _warn(self, event: str, caller: KafkaClient, hint: str) -> None:
        now_s = self._clock.monotonic()
        if now_s - self._warned_s >= WARNING_S:
            self._warned_s = now_s
            log.warning(event, client=caller.client_id, software=caller.software, host=caller.host, hint=hint)

    def refuses(self, caller: KafkaClient) -> bool:
        """Return whether the connection lacks TLS that it needs, or has a revoked certificate.

        If so, log a warning, as the client gets no error.
        """
        if (certified := caller.certified) and self.access.mode != "open" and not self._accounts.is_valid(certified):
            self.access.log.login_failed(caller, certified.user, REVOKED)
            self._warn("kafka.certificate.revoked", caller, f"There is no such user {certified.user} any more.")
            if self.access.is_on:
                return True
            caller.certified = None
        if not self.access.is_exposed(caller.host, has_tls=caller.has_tls):
            return False
        self._warn(
            "kafka.tls.missing", caller, "Set the client's security.protocol to SASL_SSL, with the cluster's CA."
        )
        return True

    def has_ended(self, caller: KafkaClient) -> bool:
        """Return whether the connection must be closed, because its login is no longer valid or it now needs TLS."""
        if self.refuses(caller):
            return True
        return caller.login is not None and not self._accounts.is_valid(caller.login)

    # --- SaslHandshake and SaslAuthenticate ---------------------------------------------------------------------------

    def mechanisms(self, caller: KafkaClient) -> tuple[str, ...]:
        """Return the mechanisms with which this client can log in.

        PLAIN sends the password as it is, so it needs TLS, or a client on the same machine.
        """
        return (
            (*SCRAM, OAUTHBEARER, PLAIN) if is_private(caller.host, has_tls=caller.has_tls) else (*SCRAM, OAUTHBEARER)
        )

    async def handle(self, caller: KafkaClient, header: RequestHeader, frame: memoryview) -> ResponseBuffers:
        """Handle SaslHandshake or SaslAuthenticate. Raises Malformed, CloseConnection or FinalResponse."""
        sasl = caller.sasl = caller.sasl or SaslSession()
        match sasl.reaction(header.key):
            case SaslAction.BEGIN:
                return self._begin(caller, sasl, header, frame)
            case SaslAction.CONTINUE:
                return await self._continue(caller, sasl, header, frame)
            case SaslAction.REFUSE:
                raise FinalResponse(_handle(header, ILLEGAL_SASL_STATE, "SaslHandshake must come first"))
            case _:
                raise CloseConnection(f"{header.key.name} came during a login")

    def _begin(
        self, caller: KafkaClient, sasl: SaslSession, header: RequestHeader, frame: memoryview
    ) -> ResponseBuffers:
        mechanism, possible = decode_handshake(frame, header.body_at), self.mechanisms(caller)
        error = sasl.begin(mechanism, possible, header.version)
        parts = (response_header(header.key, header.version, header.correlation_id), encode_handshake(error, possible))
        if error:
            log.warning("kafka.login.refused", mechanism=mechanism[:100], possible=possible, host=caller.host)
            raise FinalResponse(parts)
        sasl.exchange = self._exchange(mechanism)
        return parts

    def _exchange(self, mechanism: str) -> ScramExchange | BearerExchange | None:
        for scram in SCRAM:
            if scram == mechanism:
                nonce = b64encode(self._rng.token_bytes(18)).decode()
                return ScramExchange(scram, self._accounts, nonce)
        return BearerExchange(self._tokens.login) if mechanism == OAUTHBEARER else None

    async def _continue(
        self, caller: KafkaClient, sasl: SaslSession, header: RequestHeader, frame: memoryview
    ) -> ResponseBuffers:
        is_bare = sasl.has_bare_tokens
        message = bytes(frame) if is_bare else decode_authenticate(frame, header.body_at, header.version)
        try:
            with self.access.log.failed.attempt(caller.host):
                step, session_ms = await self._exchange_step(caller, sasl, message)
        except TooManyLogins as busy:
            raise CloseConnection(str(busy)) from busy
        except LoginFailed as failed:
            if is_bare:
                raise CloseConnection("the login failed") from failed
            reason = f"Authentication failed: invalid credentials with SASL mechanism {sasl.mechanism}"
            raise FinalResponse(_handle(header, SASL_AUTHENTICATION_FAILED, reason)) from failed
        if is_bare:
            return (step.response,)
        return _handle(header, ErrorCode.NONE, None, step.response, session_ms)

    async def _exchange_step(self, caller: KafkaClient, sasl: SaslSession, message: bytes) -> tuple[SaslStep, int]:
        """Return the response to a SASL message, and the session's lifetime in ms. Raises LoginFailed after a delay."""
        try:
            step = await self._step(sasl, message)
            return step, 0 if step.login is None else self._finish(caller, sasl, step.login)
        except LoginFailed as failed:
            log.warning(
                "kafka.login.failed", user=failed.user, mechanism=sasl.mechanism, host=caller.host, why=str(failed)
            )
            self.access.log.login_failed(caller, failed.user, str(failed))
            await self.access.log.failed.wait(caller.host, failed.user)
            raise

    async def _step(self, sasl: SaslSession, message: bytes) -> SaslStep:
        if isinstance(sasl.exchange, BearerExchange):
            return await sasl.exchange.respond(message)
        if sasl.exchange is not None:
            return sasl.exchange.respond(message)
        return SaslStep(b"", await self._passwords.check(read_plain(message)))

    def _finish(self, caller: KafkaClient, sasl: SaslSession, login: Authentication) -> int:
        """Log the client in. Returns the session's lifetime in ms, or 0 if it has no limit. Raises LoginFailed."""
        if not self._accounts.is_valid(login):
            raise LoginFailed(login.user, "the user changed during the login")
        now_s, now_ms = self._clock.monotonic(), self._clock.now_ms()
        session_ms = sasl.succeed(login, now_s, now_ms, self._session_ms_max)
        if session_ms is None:
            raise LoginFailed(login.user, "the connection belongs to another user")
        self.access.log.failed.succeeded(caller.host, login.user)
        self.access.log.trial.logged_in(caller, ANONYMOUS)
        log.debug("kafka.login", user=login.user, mechanism=sasl.mechanism, host=caller.host)
        return session_ms


def _handle(
    header: RequestHeader, error: int, reason: str | None, message: bytes = b"", session_ms: int = 0
) -> ResponseBuffers:
    head = response_header(header.key, header.version, header.correlation_id)
    return (head, encode_authenticate(header.version, error, reason, message, session_ms))
