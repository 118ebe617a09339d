"""Looks up users' credentials for logins. To a client, an unknown user looks the same as a wrong password."""

import hmac
from collections.abc import Callable
from functools import cached_property
from typing import NamedTuple

import msgspec

from ottla.protocol.security.scram import ITERATIONS, SALT_BYTES, SECRET_OWNER, credential_for, password_of_secret
from ottla.raft.metadata.image import ITERATIONS_MIN, Credential, Mechanism, Security
from ottla.raft.metadata.security.decisions import RESERVED_NAMES
from ottla.wire.tls import CertifiedUser

HASHES: dict[Mechanism, str] = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}


class LoginFailed(Exception):
    """A client could not log in. ``user`` is the name that it gave, or "" if no name is known."""

    def __init__(self, user: str, reason: str) -> None:
        super().__init__(reason)
        self.user = user


CERTIFIED, ISSUED = -1, -2
"""In place of a user's version: the login is a certificate, or a token of another issuer. Neither depends on the user's
password. Only a certificate of the cluster's own CA needs a user that the cluster knows."""
REVOKED = "the user of the client certificate was removed, or never added"
NO_ROLES: frozenset[str] = frozenset()


class Authentication(NamedTuple):
    """A successful login.

    ``version`` is the user's version at the login. A change of the user ends the login, unless the old password stays
    valid. A login with a token also ends when the token is removed or expires.
    """

    user: str
    version: int
    token: bytes | None = None  # the digest
    expires_at_ms: int | None = None
    roles: frozenset[str] = NO_ROLES
    may_be_super: bool = True  # False: the login is not valid for a super user
    is_console: bool = False  # with a token of the console, which proves less than the password
    user_id: int | None = None  # that a certificate of the cluster's own CA names

    @property
    def by_password(self) -> bool:
        """Whether this login used the user's password, and not a token or a certificate."""
        return self.token is None and not self.is_console and self.version not in (CERTIFIED, ISSUED)

    @property
    def principal(self) -> str:
        """The user as ACL entries name it."""
        return f"User:{self.user}"


def can_be_user(name: str) -> bool:
    """Return whether a user can have this name."""
    return bool(name) and name.isprintable() and name not in RESERVED_NAMES


def certified_login(user: CertifiedUser) -> Authentication | None:
    """Return the login of a client whose certificate names this user, or None if no user can have this name."""
    return Authentication(user.name, CERTIFIED, user_id=user.user_id) if can_be_user(user.name) else None


class SaslStep(NamedTuple):
    """The server's next message, and the login if the client is logged in now."""

    response: bytes
    login: Authentication | None = None


Candidates = list[tuple[Credential, Authentication | None]]
"""Credentials with the same salt, each with the login that it gives. The login is None for an unknown user."""


class Accounts:
    """Looks up users in the newest metadata. The secret ``key`` seeds the decoy credentials of unknown users."""

    def __init__(self, security: Callable[[], Security], key: bytes) -> None:
        self._security = security
        self._key = key

    @property
    def security(self) -> Security:
        return self._security()

    def credential(self, name: str, mechanism: Mechanism | None = None) -> Credential:
        """Return the user's SCRAM credential for ``mechanism``, or for any mechanism if that is None.

        An unknown user gets a decoy credential that no password fits. The same name always gets the same decoy, so that
        repeated logins do not reveal that there is no such user.
        """
        user = self.security.users.get(name)
        if user is not None:
            for credential in user.credentials:
                if mechanism in (None, credential.mechanism):
                    return credential
        return self._decoy_credential(name, mechanism or "SCRAM-SHA-256")

    def _decoy_credential(self, name: str, mechanism: Mechanism) -> Credential:
        salt, stored_key, server_key = (
            hmac.digest(self._key, f"{use}\0{mechanism}\0{name}".encode(), HASHES[mechanism])
            for use in ("salt", "stored key", "server key")
        )
        return Credential(mechanism, salt[:SALT_BYTES], ITERATIONS, stored_key, server_key)

    def login(self, name: str) -> Authentication | None:
        user = self.security.users.get(name)
        return None if user is None else Authentication(name, user.version)

    def passwords(self, name: str, mechanism: Mechanism | None = None) -> Candidates:
        """Return a (credential, login) pair for the user's password, and one for a kept old password."""
        current, user = self.credential(name, mechanism), self.security.users.get(name)
        found: Candidates = [(current, self.login(name))]
        if user is not None and user.old is not None:
            old = Authentication(name, user.old.version)
            found += [(each, old) for each in user.old.credentials if each.mechanism == current.mechanism]
        return found

    def is_valid(self, login: Authentication) -> bool:
        """Return whether a login still holds after changes of users and tokens. Its expiry time is not checked."""
        security = self.security
        user = security.users.get(login.user)
        if login.user_id is not None:
            return user is not None and user.user_id == login.user_id
        if login.version in (CERTIFIED, ISSUED):
            return login.may_be_super or user is None or not user.is_super
        known = login.token is None or login.token in security.tokens
        if not known or user is None:
            return False
        return user.version == login.version or (user.old is not None and user.old.version == login.version)


def check_authzid(authzid: str, user: str) -> None:
    """Raise LoginFailed if SASL's authorization identity names another user than the one who logs in."""
    if authzid not in ("", user):
        raise LoginFailed(user, "the client wants the rights of another user")


# --- secret owner -----------------------------------------------------------------------------------------------------
# The owner of the cluster's secret, who may do everything, so that administrators cannot be locked out.
#
# The secret is the password of a user with the name ``*``, which no other user can have.


class AccountsAndOwner(Accounts):
    """All users, plus the login SECRET_OWNER, whose password is the cluster's secret, if there is a secret."""

    def __init__(self, security: Callable[[], Security], key: bytes, secret: bytes | None) -> None:
        super().__init__(security, key)
        self._secret = secret

    @cached_property
    def _of_secret(self) -> Credential:
        assert self._secret is not None
        salt = hmac.digest(self._secret, b"salt of the secret", "sha256")[:SALT_BYTES]
        credential = credential_for("SCRAM-SHA-256", password_of_secret(self._secret), salt, ITERATIONS_MIN)
        return Credential(*msgspec.structs.astuple(credential))

    def _is_owner(self, name: str) -> bool:
        return name == SECRET_OWNER and self._secret is not None

    def credential(self, name: str, mechanism: Mechanism | None = None) -> Credential:
        return self._of_secret if self._is_owner(name) else super().credential(name, mechanism)

    def login(self, name: str) -> Authentication | None:
        return Authentication(name, 0) if self._is_owner(name) else super().login(name)

    def is_valid(self, login: Authentication) -> bool:
        return self._is_owner(login.user) or super().is_valid(login)
