"""Passes requests about users and permissions to their handlers."""

from collections.abc import Awaitable, Callable

from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.security.acls import (
    CheckAclRequest,
    CheckAclResponse,
    CreateAclsRequest,
    DeleteAclsRequest,
    ListAclsRequest,
)
from ottla.protocol.security.logins import AddTokenRequest, ListTokensRequest, RemoveTokensRequest, SetModeRequest
from ottla.protocol.security.quotas import AlterQuotasRequest, ListQuotasRequest
from ottla.protocol.security.requests import SecurityRequest, SecurityResponse
from ottla.protocol.security.trial import ListRefusalsRequest
from ottla.protocol.security.users import AlterUsersRequest, ListUsersRequest, RemoveUserRequest
from ottla.raft.metadata.security.state import NO_SECURITY, Security

from ...replication.replica_manager import ReplicaManager
from ...security.authorizer import Authorizer
from ...security.trial import Trial
from ...tls.certificates import Certificates
from ..quorum_door import ControllerClient
from .acls import create_acls, delete_acls, list_acls, told_entry
from .logins import add_token, list_tokens, remove_tokens
from .modes import SecurityModeHandler
from .quotas import alter_quotas, list_quotas
from .trial import list_refusals
from .users import alter_users, list_users, remove_user


async def _nobody() -> list[str]:
    return []


class SecurityApi:
    """Changes go through the quorum. Lists include everything that was committed before the request.

    ``has_secret`` tells whether nodes prove to each other that they know the cluster's secret.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        door: ControllerClient,
        has_secret: bool,
        trial: Trial,
        certificates: Certificates | None = None,
        without_tls: Callable[[], Awaitable[list[str]]] = _nobody,
        password_length_min: int = 1,
    ) -> None:
        self._password_length_min = password_length_min
        self._trial = trial
        self._manager = manager
        self._door = door
        self._modes = SecurityModeHandler(door, self._current, certificates, without_tls, has_secret=has_secret)
        self._authorizer = Authorizer(NO_SECURITY)
        self._indexed = NO_SECURITY

    async def answer(self, request: SecurityRequest) -> SecurityResponse | ConfigsAltered:
        """Answer a request. Raises Refused."""
        match request:
            case AlterUsersRequest():
                return await alter_users(self._door, request, self._password_length_min)
            case RemoveUserRequest():
                return await remove_user(self._door, request)
            case CreateAclsRequest():
                return await create_acls(self._door, request)
            case DeleteAclsRequest():
                return await delete_acls(self._door, request)
            case SetModeRequest():
                return await self._modes.set(request)
            case AddTokenRequest():
                return await add_token(self._door, request)
            case RemoveTokensRequest():
                return await remove_tokens(self._door, request)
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
                return await alter_quotas(self._door, request)
            case ListQuotasRequest():
                await self._door.catch_up()
                return list_quotas(self._manager.image.quotas)
            case CheckAclRequest():
                return self._check(await self._current(), request)

    async def _current(self) -> Security:
        await self._door.catch_up()
        return self._manager.image.security

    def _authorize(self, security: Security) -> Authorizer:
        if security is not self._indexed:
            self._authorizer, self._indexed = Authorizer(security), security
        return self._authorizer

    def _check(self, security: Security, request: CheckAclRequest) -> CheckAclResponse:
        allowed, entry = self._authorize(security).decide(
            request.principal, request.host, request.operation, request.resource_type, request.name
        )
        return CheckAclResponse(allowed, None if entry is None else told_entry(entry))
