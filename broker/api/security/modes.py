"""Changes the cluster's mode through the quorum."""

import asyncio
from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.logins import SetModeRequest
from ottla.raft.metadata.security.commands import SetMode
from ottla.raft.metadata.security.state import Mode, Security

from ...tls.certificates import Certificates
from ...tls.contexts import BadCertificate
from ..quorum_door import ControllerClient

NO_SECRET = "the nodes of this cluster have no secret, so others could pose as one"
NO_TLS = "a node cannot answer TLS, which other machines need in mode on"
NO_SUPER_USER = "there is no super user, who could manage the cluster in mode on"
READY_S = 45.0
"""Time limit for the other nodes to answer TLS. On an idle machine they need a second."""
PAUSE_S = 0.1


class SecurityModeHandler:
    """Sets the mode. ``security`` returns the committed users, and the present mode.

    ``without_tls`` returns a problem for each other node that does not answer TLS.
    """

    def __init__(
        self,
        door: ControllerClient,
        security: Callable[[], Awaitable[Security]],
        certificates: Certificates | None,
        without_tls: Callable[[], Awaitable[list[str]]],
        *,
        has_secret: bool,
    ) -> None:
        self._door = door
        self._security = security
        self._certificates = certificates
        self._without_tls = without_tls
        self._has_secret = has_secret

    async def set(self, request: SetModeRequest) -> ConfigsAltered:
        """Set the mode.

        Raises ApiError: INVALID_REQUEST if there is no super user, if the nodes prove no secret, or if one cannot answer
        TLS, which mode ``on`` demands from other machines.
        """
        if request.mode != "open" and not self._has_secret:
            raise ApiError(ErrorCode.INVALID_REQUEST, NO_SECRET)
        mode: Mode = request.mode
        if mode == "on" and not request.plain_text and self._certificates is not None:
            security = await self._security()
            if not any(user.is_super for user in security.users.values()):
                raise ApiError(ErrorCode.INVALID_REQUEST, NO_SUPER_USER)
            await self._until_all_answer_tls(self._certificates, security.mode)
            mode = "on-tls"
        _, index = await self._door.decide(SetMode(mode), request.change_id)
        return ConfigsAltered(index)

    async def _until_all_answer_tls(self, certificates: Certificates, present: Mode) -> None:
        """Wait until all nodes answer TLS. They get certificates in mode ``trial``, which is set first."""
        try:
            await certificates.begin()
        except BadCertificate as error:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{NO_TLS}: {str(error.args[0]).rstrip('.')}") from error
        if present == "open":
            await self._door.decide(SetMode("trial"), "")
        deadline_s = asyncio.get_running_loop().time() + READY_S
        while problems := await self._without_tls():
            if asyncio.get_running_loop().time() >= deadline_s:
                raise ApiError(ErrorCode.INVALID_REQUEST, f"{NO_TLS}: {'; '.join(problems)}")
            await asyncio.sleep(PAUSE_S)
