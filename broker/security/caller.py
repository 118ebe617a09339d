"""The sender of a request, and what it may do."""

import hashlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from ottla.protocol.errors import OttlaError
from ottla.protocol.security.refusals import refused_permission
from ottla.raft.metadata.security.acl_decisions import CLUSTER
from ottla.raft.metadata.security.state import Mode, Operation, ResourceType

from .access import ANONYMOUS, AccessControl
from .accounts import NO_ROLES, Accounts, Authentication

SDK = "Ottla "
"""The beginning of the program's name if it is the SDK."""


def own_transactions(principal: str) -> str:
    """Return how the transactional ids begin that nodes choose for the HTTP requests of this principal."""
    return f"http-{hashlib.sha256(principal.encode()).hexdigest()[:16]}-"


class Caller:
    """A client or another node.

    ``host`` is the client's IP address, and ``program`` how the client calls itself. A node that passes on the request
    of its own client names that client's ``principal`` and ``roles``. An ``is_node`` caller has proved the cluster's
    secret, and may do everything.
    """

    __slots__ = ("_access", "_accounts", "has_tls", "host", "is_node", "login", "principal", "program", "roles")

    def __init__(
        self,
        access: AccessControl,
        accounts: Accounts,
        host: str,
        login: Authentication | None = None,
        *,
        principal: str = "",
        roles: frozenset[str] = NO_ROLES,
        is_node: bool = False,
        has_tls: bool = True,
        program: str = "",
    ) -> None:
        self._access = access
        self._accounts = accounts
        self.host = host
        self.login = login
        self.principal = principal or (ANONYMOUS if login is None else login.principal)
        self.roles = roles if login is None else login.roles
        self.is_node = is_node
        self.has_tls = has_tls
        self.program = program

    @property
    def port(self) -> str:
        """How the client is connected, for the audit log."""
        return "sdk" if self.program.startswith(SDK) else "http"

    @property
    def mode(self) -> Mode:
        """The cluster's mode, as far as it concerns this caller. Nodes are never checked."""
        return "open" if self.is_node else self._access.mode

    @property
    def is_checked(self) -> bool:
        """Whether the caller needs permissions now."""
        return not self.is_node and self._access.is_on

    @property
    def cluster_needs_tls(self) -> bool:
        """Whether the cluster refuses plain text from other machines."""
        return self._access.needs_tls

    @property
    def must_log_in(self) -> bool:
        """Whether the caller gets nothing because it has not logged in."""
        return self.is_checked and self.principal == ANONYMOUS

    def note_login(self) -> None:
        """Note whether the caller has logged in, for the list of clients that mode ``on`` would refuse."""
        if self.principal == ANONYMOUS:
            self._access.log.not_logged_in(self._access.mode, self)

    @property
    def has_ended(self) -> bool:
        """Whether the connection must end: the user or the token has changed, or it has no TLS and now needs it."""
        if self._access.is_exposed(self.host, has_tls=self.has_tls):
            return True
        return self.login is not None and not self._accounts.is_valid(self.login)

    @property
    def relevant_host(self) -> str:
        """The caller's address, or "" if no ACL entry names an address."""
        return self.host if self._access.names_hosts else ""

    def note_refusal(self, error: OttlaError) -> None:
        """Note an error with which another node refused a request of this client, since it did not know the address."""
        found = refused_permission(str(error.args[0])) if error.args else ("", "")
        if self.relevant_host or not self.is_checked or not found[0]:
            return
        operation: Any = found[0]
        resource_type: Any
        resource_type, _, name = found[1].partition(":")
        self._access.note_refusal(self, operation, resource_type, name or CLUSTER)

    def is_permitted(
        self, operation: Operation, resource_type: ResourceType, name: str, *, or_cluster: bool = False
    ) -> bool:
        """Return whether a request of the caller may do this. If not, the refusal is noted.

        With ``or_cluster``, the same permission for the cluster is enough.
        """
        if self.is_node or (resource_type == "transactional-id" and name.startswith(own_transactions(self.principal))):
            return True
        return self._access.is_permitted(self, operation, resource_type, name, or_cluster=or_cluster)

    def while_authorized(self, authorize: Callable[[], None]) -> AbstractContextManager[None]:
        """See Reauthorization.while_authorized."""
        return self._access.in_flight.while_authorized(authorize)

    def may(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the caller may do this, by the newest ACLs. Nothing is noted, so use this to filter."""
        if not self.is_checked:
            return True
        if resource_type == "transactional-id" and name.startswith(own_transactions(self.principal)):
            return True
        return self._access.may(self.principal, self.host, operation, resource_type, name, self.roles)

    def is_allowed(self, operation: Operation, resource_type: ResourceType, name: str, host: str) -> bool:
        """Return whether the ACLs allow a user this from an address. Without a login, it depends on the mode only."""
        if self.is_node:
            return True
        if self.principal == ANONYMOUS:
            return not self._access.is_on
        return self._access.allows(self.principal, host, operation, resource_type, name, self.roles)

    def is_allowed_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the ACLs allow this with some resource of the type, as in ``is_allowed``."""
        return self.is_allowed(operation, resource_type, "*", self.host) or self._access.allows_with_any(
            self.principal, self.host, operation, resource_type, self.roles
        )

    def may_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the caller may do this with some resource of the type."""
        return not self.is_checked or self._access.may_with_any(
            self.principal, self.host, operation, resource_type, self.roles
        )
