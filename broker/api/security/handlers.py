"""Handles the requests about ACLs, tokens, the security mode, quotas and users."""

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import structlog

from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.hosts import ANY_HOST, address_of, host_error
from ottla.protocol.security.requests import (
    AclEntry as WireAclEntry,
    AclFilter as WireAclFilter,
    AddTokenRequest,
    AlterQuotasRequest,
    AlterUsersRequest,
    CheckAclRequest,
    CheckAclResponse,
    CreateAclsRequest,
    DeleteAclsRequest,
    DeleteAclsResponse,
    ListAclsRequest,
    ListAclsResponse,
    ListQuotasRequest,
    ListQuotasResponse,
    ListRefusalsRequest,
    ListRefusalsResponse,
    ListTokensRequest,
    ListTokensResponse,
    ListUsersRequest,
    ListUsersResponse,
    QuotaChange as WireQuotaChange,
    QuotaDescription,
    QuotaFailure,
    QuotasAltered,
    Refusal,
    RemoveTokensRequest,
    RemoveUserRequest,
    ScramCredential,
    SecurityRequest,
    SecurityResponse,
    SetModeRequest,
    TokenDescription,
    UserDescription,
    UserFailure,
    UsersAltered,
)
from ottla.raft.metadata.feature_levels import REVOCATION_LEVEL, level_to_use
from ottla.raft.metadata.image import (
    NO_SECURITY,
    AclEntry,
    AclFilter,
    Credential,
    Mode,
    QuotaChange,
    Quotas,
    Security,
    User,
    selected,
    stored_quotas,
)
from ottla.raft.metadata.results import (
    AclsDeleted,
    QuotasAltered as QuorumQuotasAltered,
    UsersAltered as QuorumUsersAltered,
)
from ottla.raft.metadata.security.commands import (
    FILTERS_AT_ONCE,
    AddToken,
    AlterQuotas,
    AlterUsers,
    AlterUsers2,
    CreateAcls,
    DeleteAcls,
    RemoveTokens,
    RemoveUser,
    RemoveUser2,
    RotatePassword,
    SetMode,
    UserChange,
    UserChange2,
)
from ottla.raft.metadata.security.decisions import CLUSTER, acl_entry_error

from ...errors import ApiError
from ...replication.replica_manager import ReplicaManager
from ...security.authorizer import Authorizer
from ...security.trial import LOG_IN, MissingPermission, Trial, TrialClient
from ...tls.certificates import Certificates
from ...tls.contexts import BadCertificate
from ..controller_client import ControllerClient
from .copied_access import Change, ReadMirror, refuse_if_copied

log = structlog.get_logger(__name__)

# --- ACLs -------------------------------------------------------------------------------------------------------------


async def create_acls(controller: ControllerClient, request: CreateAclsRequest) -> ConfigsAltered:
    """Add the request's ACL entries atomically. Raises ApiError, such as INVALID_REQUEST or POLICY_VIOLATION."""
    entries = tuple(map(new_entry, request.entries))
    _, index = await controller.decide(CreateAcls(entries), request.change_id)
    return ConfigsAltered(index)


async def delete_acls(controller: ControllerClient, request: DeleteAclsRequest) -> DeleteAclsResponse:
    """Remove the ACL entries that the filters match. This is not atomic: after an ApiError, some may be gone."""
    filters = tuple(map(stored_filter, request.filters))
    removed: set[AclEntry] = set()
    index = part = 0
    for start in range(0, len(filters), FILTERS_AT_ONCE):
        more = True
        while more:
            change_id = request.change_id and f"{request.change_id[:50]}-{part}"
            result, index = await controller.decide(DeleteAcls(filters[start : start + FILTERS_AT_ONCE]), change_id)
            assert isinstance(result, AclsDeleted)
            removed.update(result.entries)
            more, part = result.more, part + 1
    return DeleteAclsResponse(index, tuple(map(client_entry, sorted(removed))))


def list_acls(security: Security, request: ListAclsRequest) -> ListAclsResponse:
    """Return the ACL entries that match the request's filter, and the cluster's security mode."""
    found = sorted(selected(security.acls, stored_filter(request.selected)))
    return ListAclsResponse(security.shown_mode, tuple(map(client_entry, found)))


def stored_entry(entry: WireAclEntry) -> AclEntry:
    """Convert an ACL entry from its wire form to its stored form. Raises ApiError if it is invalid."""
    try:
        found = msgspec.convert(msgspec.structs.astuple(entry), AclEntry)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the ACL entry is not valid: {error}") from error
    if (reason := acl_entry_error(found)) is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, reason)
    return found


def new_entry(entry: WireAclEntry) -> AclEntry:
    """Validate a new ACL entry's host, and return the entry in stored form. Raises ApiError.

    The quorum cannot check this: earlier releases accepted any host, and replaying their commands must still succeed.
    """
    if (reason := host_error(entry.host)) is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, reason)
    return stored_entry(entry)


def stored_filter(wanted: WireAclFilter) -> AclFilter:
    """Convert an ACL filter from its wire form to the metadata's AclFilter. Raises ApiError if it is invalid."""
    try:
        return msgspec.convert(msgspec.structs.astuple(wanted), AclFilter)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the filter for ACL entries is not valid: {error}") from error


def client_entry(entry: AclEntry) -> WireAclEntry:
    """Convert a stored ACL entry to its wire form."""
    return WireAclEntry(*msgspec.structs.astuple(entry))


# --- tokens -----------------------------------------------------------------------------------------------------------


async def add_token(controller: ControllerClient, request: AddTokenRequest) -> ConfigsAltered:
    """Store the digest of a user's new token. Raises ApiError if the quorum refuses it or cannot decide."""
    _, index = await controller.decide(AddToken(request.digest, request.user, request.expires_at_ms), request.change_id)
    return ConfigsAltered(index)


async def remove_tokens(controller: ControllerClient, request: RemoveTokensRequest) -> ConfigsAltered:
    """Remove tokens. Raises ApiError if the quorum cannot decide."""
    _, index = await controller.decide(RemoveTokens(request.digests), request.change_id)
    return ConfigsAltered(index)


def list_tokens(security: Security) -> ListTokensResponse:
    """Return all tokens, also expired ones that were not removed yet."""
    found = (TokenDescription(token.user, token.expires_at_ms, digest) for digest, token in security.tokens.items())
    return ListTokensResponse(tuple(sorted(found)))


# --- security mode ----------------------------------------------------------------------------------------------------

NO_SECRET = "the nodes of this cluster have no secret, so others could pose as one"
NO_TLS = "a node cannot answer TLS, which other machines need in mode on"
NO_SUPER_USER = "there is no super user, who could manage the cluster in mode on"
READY_S = 45.0
"""Time limit for the other nodes to accept TLS. On an idle machine they need a second."""
TRIAL_READY_S = 15.0
"""The same for mode ``trial``, which is already set by then, and works without TLS."""
PAUSE_S = 0.1


class SecurityModeHandler:
    """Sets the cluster's security mode. ``security`` returns the committed users and the present mode.

    ``without_tls`` returns a problem for each other node that does not accept TLS.
    """

    def __init__(
        self,
        controller: ControllerClient,
        security: Callable[[], Awaitable[Security]],
        certificates: Certificates | None,
        without_tls: Callable[[], Awaitable[list[str]]],
        *,
        has_secret: bool,
    ) -> None:
        self._controller = controller
        self._security = security
        self._certificates = certificates
        self._without_tls = without_tls
        self._has_secret = has_secret

    async def set(self, request: SetModeRequest) -> ConfigsAltered:
        """Set the cluster's security mode. For ``trial``, wait up to TRIAL_READY_S until all nodes accept TLS.

        Raises ApiError: INVALID_REQUEST if a mode other than ``open`` is requested and the nodes have no secret. Mode
        ``on`` with TLS also needs a super user, and all nodes must accept TLS.
        """
        if request.mode != "open" and not self._has_secret:
            raise ApiError(ErrorCode.INVALID_REQUEST, NO_SECRET, info=ErrorInfo(Reason.NO_SECRET))
        mode: Mode = request.mode
        if mode == "on" and not request.plain_text and self._certificates is not None:
            security = await self._security()
            if not any(user.is_super for user in security.users.values()):
                raise ApiError(ErrorCode.INVALID_REQUEST, NO_SUPER_USER, info=ErrorInfo(Reason.NO_SUPER_USER))
            await self._until_all_accept_tls(self._certificates, security.mode)
            mode = "on-tls"
        _, index = await self._controller.decide(SetMode(mode), request.change_id)
        if mode == "trial" and self._certificates is not None:
            problem = await self._own_tls_problem(self._certificates) or await self._others_tls_problem(TRIAL_READY_S)
            if problem:
                log.warning("tls.not_ready", problem=problem, hint="Run ottla doctor.")
        return ConfigsAltered(index)

    async def _until_all_accept_tls(self, certificates: Certificates, present: Mode) -> None:
        """Wait up to READY_S until all nodes accept TLS, or raise ApiError.

        A cluster in mode ``open`` is first set to ``trial``, so that its nodes get certificates.
        """
        problem = await self._own_tls_problem(certificates)
        if not problem and present == "open":
            await self._controller.decide(SetMode("trial"), "")
        if problem := problem or await self._others_tls_problem(READY_S):
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{NO_TLS}: {problem}", info=ErrorInfo(Reason.TLS_UNAVAILABLE))

    @staticmethod
    async def _own_tls_problem(certificates: Certificates) -> str:
        """Load this node's certificate. Return why that failed, or ""."""
        try:
            await certificates.begin()
        except BadCertificate as error:
            return str(error.args[0]).rstrip(".")
        return ""

    async def _others_tls_problem(self, timeout_s: float) -> str:
        """Wait until the other nodes accept TLS. Return why some do not after ``timeout_s``, or ""."""
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        while problems := await self._without_tls():
            if asyncio.get_running_loop().time() >= deadline_s:
                break
            await asyncio.sleep(PAUSE_S)
        return "; ".join(problems)


# --- quotas -----------------------------------------------------------------------------------------------------------


async def alter_quotas(controller: ControllerClient, request: AlterQuotasRequest) -> QuotasAltered:
    """Change quotas, and return the errors of the changes that failed. Raises ApiError if the quorum cannot decide."""
    failed: dict[int, QuotaFailure] = {}
    valid: list[tuple[int, QuotaChange]] = []
    for number, requested in enumerate(request.changes):
        try:
            valid.append((number, _stored_quota_change(requested)))
        except ApiError as refused:
            failed[number] = QuotaFailure(number, refused.error, str(refused))
    command = AlterQuotas(tuple(change for _, change in valid))
    result, index = await controller.decide(command, request.change_id, validate_only=request.validate_only)
    assert isinstance(result, QuorumQuotasAltered)
    for each in result.failed:
        number = valid[each.number][0]
        failed[number] = QuotaFailure(number, ErrorCode.named(each.code), each.message)
    return QuotasAltered(index, tuple(failed[number] for number in sorted(failed)))


def _stored_quota_change(requested: WireQuotaChange) -> QuotaChange:
    """Convert a quota change from its wire form to its stored form, with canonical IP addresses. Raises ApiError."""
    types = [kind for kind, _ in requested.entity]
    if len(set(types)) < len(types):
        raise ApiError(ErrorCode.INVALID_REQUEST, "a type of entity is named twice")
    entity = sorted((kind, _address(name) if kind == "ip" and name else name) for kind, name in requested.entity)
    try:
        return msgspec.convert({"entity": entity, "limits": requested.limits}, QuotaChange)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the quota is not valid: {error}") from None


def _address(name: str) -> str:
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{name} is not a valid IP address") from None


def list_quotas(quotas: Quotas) -> ListQuotasResponse:
    """Return all quotas."""
    return ListQuotasResponse(tuple(QuotaDescription(each, dict(limits)) for each, limits in stored_quotas(quotas)))


# --- trial ------------------------------------------------------------------------------------------------------------
# Lists what this node would refuse in mode ``on``.


def list_refusals(trial: Trial, authorizer: Authorizer) -> ListRefusalsResponse:
    """Return the refusals recorded in security mode ``trial`` for which the client still lacks the permission."""
    found = (
        Refusal(*source, *lack, *times)
        for source, lack, times in trial
        if not _is_allowed(authorizer, source, lack, trial.roles_of(source))
    )
    return ListRefusalsResponse(tuple(sorted(found)), trial.left_out)


def _is_allowed(authorizer: Authorizer, source: TrialClient, lack: MissingPermission, roles: frozenset[str]) -> bool:
    operation: Any = lack.operation
    resource_type: Any = lack.resource_type
    if operation == LOG_IN:
        return False
    if authorizer.decide(source.principal, source.host, operation, resource_type, lack.name, roles).allowed:
        return True
    return (
        operation == "create"
        and authorizer.decide(source.principal, source.host, operation, "cluster", CLUSTER, roles).allowed
    )


# --- users ------------------------------------------------------------------------------------------------------------


async def alter_users(
    controller: ControllerClient, request: AlterUsersRequest, password_length_min: int, level: int
) -> UsersAltered:
    """Add or change users. Raises ApiError if a password is too short, or the quorum cannot decide."""
    for change in request.changes:
        if change.password_length is not None and change.password_length < password_length_min:
            reason = f"a new password needs at least {password_length_min} characters (password.length.min)"
            raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, reason)
    if any(change.old_password for change in request.changes):
        return await _rotate_password(controller, request)
    changes = tuple(
        UserChange2(
            change.name,
            change.known,
            change.is_super,
            tuple(map(_stored_credential, change.credentials)),
            change.without,
            change.keeps_tokens,
            change.user_id,
        )
        for change in request.changes
    )
    command: AlterUsers = AlterUsers2(changes)
    if level < REVOCATION_LEVEL:
        command = AlterUsers(tuple(UserChange(*msgspec.structs.astuple(each)[:-2]) for each in changes))
    result, index = await controller.decide(command, request.change_id)
    assert isinstance(result, QuorumUsersAltered)
    failed = (UserFailure(each.name, ErrorCode.named(each.code), each.message) for each in result.failed)
    return UsersAltered(index, tuple(failed))


async def _rotate_password(controller: ControllerClient, request: AlterUsersRequest) -> UsersAltered:
    change, *others = request.changes
    is_complete = bool(change.credentials) == (change.old_password == "keep")
    if others or change.is_super is not None or change.without or not is_complete:
        reason = "an old password is kept with a new one, or dropped without one, and nothing else is changed"
        raise ApiError(ErrorCode.INVALID_REQUEST, reason)
    command = RotatePassword(change.name, tuple(map(_stored_credential, change.credentials)))
    _, index = await controller.decide(command, request.change_id)
    return UsersAltered(index)


def _stored_credential(credential: ScramCredential) -> Credential:
    """Convert a credential to its stored form. Raises ApiError, whose message omits the invalid value."""
    try:
        return msgspec.convert(msgspec.structs.asdict(credential), Credential)
    except msgspec.ValidationError as error:
        raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"the credential is not valid: {error}") from None


async def remove_user(controller: ControllerClient, request: RemoveUserRequest, level: int) -> ConfigsAltered:
    """Remove a user. Raises ApiError, for example RESOURCE_NOT_FOUND if there is no such user."""
    command = RemoveUser(request.name) if level < REVOCATION_LEVEL else RemoveUser2(request.name)
    _, index = await controller.decide(command, request.change_id)
    return ConfigsAltered(index)


def list_users(security: Security, request: ListUsersRequest) -> ListUsersResponse:
    """List users without their SCRAM keys. Salts are included only for the user ``request.salts_of``."""
    names = security.users.keys() if request.names is None else security.users.keys() & set(request.names)
    salts, user = None, security.users.get(request.salts_of or "")
    if request.salts_of is not None:
        salts = () if user is None else tuple((c.mechanism, c.salt, c.iterations) for c in user.credentials)
    return ListUsersResponse(
        security.shown_mode,
        tuple(_summary(name, security.users[name]) for name in sorted(names)),
        tuple(sorted(name for name in names if security.users[name].old is not None)),
        salts,
        0 if user is None else user.user_id,
    )


def _summary(name: str, user: User) -> UserDescription:
    mechanisms = tuple((credential.mechanism, credential.iterations) for credential in user.credentials)
    return UserDescription(name, user.is_super, mechanisms)


# --- request handler --------------------------------------------------------------------------------------------------


async def _no_problems() -> list[str]:
    return []


class SecurityApi:
    """The handler of security requests.

    Changes go through the quorum. Lists include everything that was committed before the request. ``has_secret`` is
    whether nodes prove to each other that they know the cluster's secret.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        controller: ControllerClient,
        has_secret: bool,
        trial: Trial,
        certificates: Certificates | None = None,
        without_tls: Callable[[], Awaitable[list[str]]] = _no_problems,
        password_length_min: int = 1,
        read_mirror: ReadMirror | None = None,
    ) -> None:
        self._read_mirror = read_mirror
        self._password_length_min = password_length_min
        self._trial = trial
        self._manager = manager
        self._controller = controller
        self._modes = SecurityModeHandler(controller, self._current, certificates, without_tls, has_secret=has_secret)
        self._authorizer = Authorizer(NO_SECURITY)
        self._indexed = NO_SECURITY

    async def handle(self, request: SecurityRequest) -> SecurityResponse | ConfigsAltered:
        if isinstance(request, Change) and self._read_mirror is not None:
            await refuse_if_copied(request, self._manager.image, self._read_mirror)
        level = level_to_use(self._manager.image)
        match request:
            case AlterUsersRequest():
                return await alter_users(self._controller, request, self._password_length_min, level)
            case RemoveUserRequest():
                return await remove_user(self._controller, request, level)
            case CreateAclsRequest():
                return await create_acls(self._controller, request)
            case DeleteAclsRequest():
                return await delete_acls(self._controller, request)
            case SetModeRequest():
                return await self._modes.set(request)
            case AddTokenRequest():
                return await add_token(self._controller, request)
            case RemoveTokensRequest():
                return await remove_tokens(self._controller, request)
            case ListTokensRequest():
                return list_tokens(await self._current())
            case ListUsersRequest():
                return list_users(await self._current(), request)
            case ListAclsRequest():
                return list_acls(await self._current(), request)
            case ListRefusalsRequest():
                if request.forget:
                    self._trial.forget()
                return list_refusals(self._trial, self._authorize(await self._current()))
            case AlterQuotasRequest():
                return await alter_quotas(self._controller, request)
            case ListQuotasRequest():
                await self._controller.catch_up()
                return list_quotas(self._manager.image.quotas)
            case CheckAclRequest():
                return self._check(await self._current(), request)

    async def _current(self) -> Security:
        await self._controller.catch_up()
        return self._manager.image.security

    def _authorize(self, security: Security) -> Authorizer:
        if security is not self._indexed:
            self._authorizer, self._indexed = Authorizer(security), security
        return self._authorizer

    def _check(self, security: Security, request: CheckAclRequest) -> CheckAclResponse:
        if request.host not in (ANY_HOST, "") and address_of(request.host) is None:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"the host {request.host!a} is not the IP address of a client")
        allowed, entry = self._authorize(security).decide(
            request.principal, request.host, request.operation, request.resource_type, request.name
        )
        return CheckAclResponse(allowed, None if entry is None else client_entry(entry))
