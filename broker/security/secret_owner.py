"""The owner of the cluster's secret, who may do everything, so that nobody is locked out.

The secret is the password of a user with the name ``*``, which no other user can have.
"""

import hmac
from collections.abc import Callable
from functools import cached_property

import msgspec

from ottla.protocol.security.scram import SALT_BYTES, SECRET_OWNER, credential_for, password_of_secret
from ottla.raft.metadata.security.state import ITERATIONS_MIN, Credential, Mechanism, Security

from .accounts import Accounts, Authentication


class AccountsAndOwner(Accounts):
    """All users, and the owner of the cluster's secret if there is one."""

    def __init__(self, security: Callable[[], Security], key: bytes, secret: bytes | None) -> None:
        super().__init__(security, key)
        self._secret = secret

    @cached_property
    def _of_secret(self) -> Credential:
        assert self._secret is not None
        salt = hmac.digest(self._secret, b"salt of the secret", "sha256")[:SALT_BYTES]
        made = credential_for("SCRAM-SHA-256", password_of_secret(self._secret), salt, ITERATIONS_MIN)
        return Credential(*msgspec.structs.astuple(made))

    def _is_owner(self, name: str) -> bool:
        return name == SECRET_OWNER and self._secret is not None

    def credential(self, name: str, mechanism: Mechanism | None = None) -> Credential:
        """See Accounts.credential."""
        return self._of_secret if self._is_owner(name) else super().credential(name, mechanism)

    def login(self, name: str) -> Authentication | None:
        """See Accounts.login."""
        return Authentication(name, 0) if self._is_owner(name) else super().login(name)

    def is_valid(self, login: Authentication) -> bool:
        """See Accounts.is_valid."""
        return self._is_owner(login.user) or super().is_valid(login)
