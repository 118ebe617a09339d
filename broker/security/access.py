"""Decides for every request who may do what, by the newest metadata."""

from collections.abc import Callable
from typing import Protocol

from ottla.log.environment.clock import SystemClock
from ottla.raft.metadata.security.acl_decisions import CLUSTER
from ottla.raft.metadata.security.state import NO_SECURITY, Mode, Operation, ResourceType, Security

from ..listener_addresses import is_loopback
from .accounts import NO_ROLES
from .acl_text import entry_text
from .authorizer import Authorizer
from .reauthorization import Reauthorization
from .security_log import SecurityLog
from .trial import MissingPermission, TrialSender

ANONYMOUS = "User:ANONYMOUS"
"""The principal of clients that have not logged in."""
DECISIONS_MAX = 100_000
_OF_DATA = ("read", "write")


class AuthenticatedClient(TrialSender, Protocol):
    """The sender of a request, with the roles that its login gives it."""

    @property
    def roles(self) -> frozenset[str]:
        """The names of the roles, without "Role:"."""


def is_private(host: str, *, has_tls: bool) -> bool:
    """Return whether nobody else can read a connection from this IP address."""
    return has_tls or is_loopback(host)


class AccessControl:
    """Decides about permissions. Only in mode ``on`` is anything refused.

    Decisions are remembered until users or ACLs change. Refusals are noted in ``log``.
    """

    def __init__(self, security: Callable[[], Security], log: SecurityLog | None = None) -> None:
        self.log = log or SecurityLog(SystemClock())
        self.in_flight = Reauthorization()
        self._security = security
        self._indexed = NO_SECURITY
        self._looked_through, self._names_hosts = NO_SECURITY.acls, False
        self._authorizer = Authorizer(NO_SECURITY)
        self._decided: dict[tuple[str, str, Operation, ResourceType, str, frozenset[str]], bool] = {}

    @property
    def mode(self) -> Mode:
        """The cluster's mode, by the newest metadata, as people know it."""
        return self._security().shown_mode

    @property
    def is_on(self) -> bool:
        """Whether clients must log in and need permissions."""
        return self._security().is_on

    @property
    def needs_tls(self) -> bool:
        """Whether clients on other machines need TLS."""
        return self._security().needs_tls

    def is_exposed(self, host: str, *, has_tls: bool) -> bool:
        """Return whether a connection from this IP address must be refused, because others could read it."""
        return self._security().needs_tls and not is_private(host, has_tls=has_tls)

    def may_with_any(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource_type: ResourceType,
        roles: frozenset[str] = NO_ROLES,
    ) -> bool:
        """Return whether the principal may do this with some resource of the type."""
        return not self.is_on or self.allows_with_any(principal, host, operation, resource_type, roles)

    def allows_with_any(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType, roles: frozenset[str]
    ) -> bool:
        """Return whether there is an entry that lets the principal do this with some resource, in any mode."""
        return any(
            self.allows(principal, host, operation, resource_type, entry.name, roles)
            for entry in self._security().acls
            if entry.permission == "allow" and entry.resource_type == resource_type
        )

    def is_permitted(
        self,
        asking: AuthenticatedClient,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
        *,
        or_cluster: bool,
    ) -> bool:
        """Return whether a request may do this, and note a refusal. In mode ``trial``, it may, but is noted too."""
        mode = self.mode
        if mode == "open":
            return True
        principal, host, roles = asking.principal, asking.host, asking.roles
        if self.allows(principal, host, operation, resource_type, name, roles):
            if self.log.audit.with_data and operation in _OF_DATA:
                self.log.audit.used(asking, MissingPermission(operation, resource_type, name))
            return True
        if or_cluster and self.allows(principal, host, operation, "cluster", CLUSTER, roles):
            return True
        if mode == "trial":
            self.log.trial.note(asking, (operation, resource_type, name), roles)
            return True
        if host:  # otherwise the node notes it that has the client's connection
            self.note_refusal(asking, operation, resource_type, name)
        return False

    def note_refusal(
        self, asking: AuthenticatedClient, operation: Operation, resource_type: ResourceType, name: str
    ) -> None:
        """Note a refused request in the audit log, with the entry that decides."""

        def why() -> str:
            decided = self._authorizer.decide(
                asking.principal, asking.host, operation, resource_type, name, asking.roles
            )
            return "" if decided.entry is None else entry_text(decided.entry)

        self.log.audit.refused(asking, MissingPermission(operation, resource_type, name), why)

    def may(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
        roles: frozenset[str] = NO_ROLES,
    ) -> bool:
        """Return whether the principal may do this from the host with this IP address."""
        return not self.is_on or self.allows(principal, host, operation, resource_type, name, roles)

    def allows(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
        roles: frozenset[str] = NO_ROLES,
    ) -> bool:
        """Return whether the ACLs allow this, in any mode."""
        security = self._security()
        if security is not self._indexed:
            self._authorizer, self._indexed = Authorizer(security), security
            self._decided.clear()
        asked = (principal, host, operation, resource_type, name, roles)
        allowed = self._decided.get(asked)
        if allowed is None:
            if len(self._decided) >= DECISIONS_MAX:
                self._decided.clear()
            allowed = self._decided[asked] = self._authorizer.decide(*asked).allowed
        return allowed

    @property
    def names_hosts(self) -> bool:
        """Whether an entry is for one address only."""
        acls = self._security().acls
        if acls is not self._looked_through:
            self._looked_through, self._names_hosts = acls, any(entry.host != "*" for entry in acls)
        return self._names_hosts
