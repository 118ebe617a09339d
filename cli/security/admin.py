"""The wrapper of the user and ACL commands, which adds a notice if the cluster does not enforce permissions."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from ottla.client.errors import NotAuthorized, RequestFailed
from ottla.common.command_errors import NotFound
from ottla.common.messages import eprint
from ottla.protocol.error_codes import ErrorCode

from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.admin import Admin
    from ottla.client.client import Client

NOT_CHECKED = "This cluster does not check permissions: every client may do everything. To change that: ottla secure"


def with_admin[T](
    servers: str,
    work: "Callable[[Admin], Awaitable[T]]",
    show: Callable[[T], None],
    secret_file: Path | None = None,
    hint: str = "List all users: ottla user ls",
    login: tuple[str, str] | None = None,
) -> T:
    """Run ``work``, show its result, and add a note if the security mode is ``open``, which checks no permissions.

    ``secret_file`` and ``login`` are as in ``with_client``. ``hint`` is the hint of a NotFound that this raises.
    """

    async def run(client: "Client") -> tuple[T, str]:
        try:
            mode = await client.admin.security_mode()  # first, because the work may end this login
        except NotAuthorized:
            mode = "on"
        return await work(client.admin), mode

    try:
        result, mode = with_client(servers, run, secret_file=secret_file, login=login)
    except RequestFailed as error:
        if error.error is ErrorCode.RESOURCE_NOT_FOUND:
            raise NotFound(f"{error.args[0]}.", hint=hint) from error
        raise
    show(result)
    if mode == "open":
        eprint(NOT_CHECKED)
    return result
