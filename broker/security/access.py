"""Access control: authorizes every request by the newest metadata, and identifies its sender."""

import hashlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol, cast

from ottla.common.clock import SystemClock
from ottla.common.errors import OttlaError
from ottla.common.reasons import Reason
from ottla.protocol.security.refusals import PERMISSION_REASONS, PermissionRefusal, permission_refusal
from ottla.raft.metadata.image import NO_SECURITY, Mode, Operation, ResourceType, Security
from ottla.raft.metadata.security.decisions import CLUSTER

from ..settings import is_loopback
from .accounts import NO_ROLES, Accounts, Authentication
from .audit import SecurityLog, acting, entry_text
from .authorizer import Authorizer
from .reauthorization import Reauthorization
from .trial import MissingPermission, TrialSender
from .visibility import NODE, ClientIdentity

ANONYMOUS = "User:ANONYMOUS"
"""The principal of clients that have not logged in."""
DECISIONS_MAX = 100_000
_OF_DATA = ("read", "write")


class AuthenticatedClient(TrialSender, Protocol):
    """The sender of a request, with the roles that its login gives it."""

    @property
    def roles(self) -> frozenset[str]:
        """The names of the client's roles, without the prefix "Role:"."""


def is_private(host: str, *, has_tls: bool) -> bool:
    """Return whether a connection from this IP address is safe from eavesdropping."""
    return has_tls or is_loopback(host)


class AccessControl:
    """Authorizes requests by the ACLs, which are enforced in security mode ``on``, but not in ``open`` or ``trial``.

    Decisions are cached until users or ACLs change. Refusals are recorded in ``log``.
    """

    def __init__(self, security: Callable[[], Security], log: SecurityLog | None = None) -> None:
        self.log = log or SecurityLog(SystemClock())
        self.in_flight = Reauthorization()
        self._security = security
        self._indexed = NO_SECURITY
        self._scanned_acls, self._names_hosts = NO_SECURITY.acls, False
        self._authorizer = Authorizer(NO_SECURITY)
        self._decided: dict[tuple[str, str, Operation, ResourceType, str, frozenset[str]], bool] = {}

    @property
    def mode(self) -> Mode:
        """The cluster's current security mode. ``on-tls`` is reported as ``on``."""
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
        """Return whether to refuse a connection: the cluster requires TLS, and it is neither TLS nor loopback."""
        return self._security().needs_tls and not is_private(host, has_tls=has_tls)

    def allows_with_any(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType, roles: frozenset[str]
    ) -> bool:
        """Return whether the ACLs, enforced or not, allow the operation on at least one resource of this type."""
        return any(
            self.allows(principal, host, operation, resource_type, entry.name, roles)
            for entry in self._security().acls
            if entry.permission == "allow" and entry.resource_type == resource_type
        )

    def is_permitted(
        self,
        sender: AuthenticatedClient,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
        *,
        or_cluster: bool,
    ) -> bool:
        """Authorize an operation, and write a refusal to the audit log.

        In security mode ``trial``, a missing permission is only recorded, and the result is True.
        """
        mode = self._security().mode
        if mode == "open":
            return True
        principal, host, roles = sender.principal, sender.host, sender.roles
        if self.allows(principal, host, operation, resource_type, name, roles):
            if self.log.audit.with_data and operation in _OF_DATA:
                self.log.audit.used(sender, MissingPermission(operation, resource_type, name))
            return True
        if or_cluster and self.allows(principal, host, operation, "cluster", CLUSTER, roles):
            return True
        if mode == "trial":
            self.log.trial.note(sender, (operation, resource_type, name), roles)
            return True
        if host:  # otherwise the node that has the client's connection records it
            self.note_refusal(sender, operation, resource_type, name)
        return False

    def obstacle(
        self, sender: AuthenticatedClient, operation: Operation, resource_type: ResourceType, name: str
    ) -> Reason:
        """Return why an operation is refused: an ACL entry denies it, only other addresses may do it, or neither."""
        principal, roles, decide = sender.principal, sender.roles, self._authorizer.decide
        decided = decide(principal, sender.host, operation, resource_type, name, roles)
        if decided.entry is not None and not decided.allowed:
            return Reason.PERMISSION_DENIED
        own = (entry for entry in self._security().acls if entry.principal == principal) if self.names_hosts else ()
        hosts = {entry.host.partition("/")[0] for entry in own} - {"*"}
        is_bound = any(decide(principal, host, operation, resource_type, name, roles).allowed for host in hosts)
        return Reason.PERMISSION_ELSEWHERE if is_bound else Reason.PERMISSION_MISSING

    def note_refusal(
        self, sender: AuthenticatedClient, operation: Operation, resource_type: ResourceType, name: str
    ) -> None:
        """Write a denied request to the audit log, with the ACL entry that denies it, if any."""

        def why() -> str:
            decided = self._authorizer.decide(
                sender.principal, sender.host, operation, resource_type, name, sender.roles
            )
            return "" if decided.entry is None else entry_text(decided.entry)

        self.log.audit.refused(sender, MissingPermission(operation, resource_type, name), why)

    def may(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
        roles: frozenset[str] = NO_ROLES,
    ) -> bool:
        """Return whether the operation is allowed: by the ACLs in security mode ``on``, otherwise always."""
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
        """Return whether the ACLs allow the operation, whatever the security mode is."""
        security = self._security()
        if security is not self._indexed:
            self._authorizer, self._indexed = Authorizer(security), security
            self._decided.clear()
        key = (principal, host, operation, resource_type, name, roles)
        allowed = self._decided.get(key)
        if allowed is None:
            if len(self._decided) >= DECISIONS_MAX:
                self._decided.clear()
            allowed = self._decided[key] = self._authorizer.decide(*key).allowed
        return allowed

    @property
    def names_hosts(self) -> bool:
        """Whether any ACL entry is limited to an address or a network."""
        acls = self._security().acls
        if acls is not self._scanned_acls:
            self._scanned_acls, self._names_hosts = acls, any(entry.host != "*" for entry in acls)
        return self._names_hosts


# --- caller -----------------------------------------------------------------------------------------------------------
# The sender of a request, and what it may do.

SDK = "Ottla "
"""The prefix of ``Caller.program`` if the client is Ottla's SDK."""


def own_transactions(principal: str) -> str:
    """Return the prefix of the transactional ids that nodes choose for the HTTP requests of this principal."""
    return f"http-{hashlib.sha256(principal.encode()).hexdigest()[:16]}-"


def acting_identity() -> ClientIdentity:
    """Return the identity of the client whose request the current task handles, or NODE if there is no client."""
    client = cast(AuthenticatedClient | None, acting.get())
    if client is None or (isinstance(client, Caller) and client.is_node):
        return NODE
    return ClientIdentity(client.principal, client.host, client.roles)


class Caller:
    """The sender of a request, a client or another node, with methods that check its permissions.

    ``host`` is the client's IP address, and ``program`` its self-reported name. A node that forwards a client's request
    supplies that client's ``principal`` and ``roles``. An ``is_node`` caller has proved that it knows the cluster's
    secret, and may do everything.
    """

    __slots__ = (
        "_access", "_accounts", "has_tls", "host", "is_from_node", "is_node", "login", "principal", "program", "roles"
    )  # fmt: skip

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
        self.is_from_node = False  # whether the connection is another node's, also if that acts for a client
        self.has_tls = has_tls
        self.program = program

    @property
    def port(self) -> str:
        """The client's interface as the audit log names it: "sdk" or "http"."""
        return "sdk" if self.program.startswith(SDK) else "http"

    @property
    def mode(self) -> Mode:
        """The cluster's security mode, or ``open`` if the caller is a node, since nodes are never checked."""
        return "open" if self.is_node else self._access.mode

    @property
    def is_checked(self) -> bool:
        """Whether the caller's permissions are enforced: it is not a node, and the security mode is ``on``."""
        return not self.is_node and self._access.is_on

    @property
    def cluster_needs_tls(self) -> bool:
        return self._access.needs_tls

    @property
    def must_log_in(self) -> bool:
        return self.is_checked and self.principal == ANONYMOUS

    def note_login(self) -> None:
        """Record the caller if it has not logged in, for the list of clients that security mode ``on`` would refuse."""
        if self.principal == ANONYMOUS:
            self._access.log.not_logged_in(self._access.mode, self)

    @property
    def has_ended(self) -> bool:
        """Whether the connection must be closed, because its login is no longer valid or it now needs TLS."""
        if self._access.is_exposed(self.host, has_tls=self.has_tls):
            return True
        return self.login is not None and not self._accounts.is_valid(self.login)

    @property
    def relevant_host(self) -> str:
        """The caller's address if authorization can depend on it, or "" if no ACL entry names an address."""
        return self.host if self._access.names_hosts else ""

    def note_refusal(self, error: OttlaError) -> None:
        """Audit another node's refusal of a request that this node forwarded for the caller.

        If that node was told the client's address (see ``relevant_host``), it has audited the refusal itself.
        """
        if self.relevant_host or not self.is_checked or error.reason not in PERMISSION_REASONS:
            return
        operation = error.facts["operation"]
        resource_type: Any
        resource_type, _, name = error.facts["resource"].partition(":")
        self._access.note_refusal(self, operation, resource_type, name or CLUSTER)

    def is_permitted(
        self, operation: Operation, resource_type: ResourceType, name: str, *, or_cluster: bool = False
    ) -> bool:
        """Return whether the caller may perform the operation on this resource. A refusal goes to the audit log.

        With ``or_cluster``, the same permission for the cluster is enough.
        """
        if self.is_node or (resource_type == "transactional-id" and name.startswith(own_transactions(self.principal))):
            return True
        return self._access.is_permitted(self, operation, resource_type, name, or_cluster=or_cluster)

    def refusal(self, operation: Operation, resource_type: ResourceType, name: str) -> PermissionRefusal:
        """Describe a request that ``is_permitted`` has refused."""
        obstacle = self._access.obstacle(
            self, operation, resource_type, CLUSTER if resource_type == "cluster" else name
        )
        return permission_refusal(self.principal, operation, resource_type, name, obstacle)

    def while_authorized(self, authorize: Callable[[], None]) -> AbstractContextManager[None]:
        return self._access.in_flight.while_authorized(authorize)

    def may(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the caller may perform the operation. Nothing is audited, so use this to filter responses."""
        if not self.is_checked:
            return True
        if resource_type == "transactional-id" and name.startswith(own_transactions(self.principal)):
            return True
        return self._access.may(self.principal, self.host, operation, resource_type, name, self.roles)

    def is_allowed(self, operation: Operation, resource_type: ResourceType, name: str, host: str) -> bool:
        """Return whether the ACLs allow the operation from ``host``, even if they are not enforced now.

        Nodes are always allowed. So are anonymous callers, except in security mode ``on``.
        """
        if self.is_node:
            return True
        if self.principal == ANONYMOUS:
            return not self._access.is_on
        return self._access.allows(self.principal, host, operation, resource_type, name, self.roles)

    def is_allowed_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the ACLs allow the operation on some resource of the type, as in ``is_allowed``."""
        return self.is_allowed(operation, resource_type, "*", self.host) or self._access.allows_with_any(
            self.principal, self.host, operation, resource_type, self.roles
        )

    def may_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the caller may perform the operation on some resource of the type. Nothing is audited."""
        return not self.is_checked or self._access.allows_with_any(
            self.principal, self.host, operation, resource_type, self.roles
        )
