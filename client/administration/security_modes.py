"""Changes the security mode, unless mode ``on`` would refuse clients that are served now."""

from collections.abc import Iterable

from ottla.protocol.nodes import DescribeNodeResponse, PlainClient
from ottla.protocol.security.users import Mode

from ..errors import OttlaError, RequestFailed
from .remedies import by_client
from .security_admin import SecurityAdmin

CLIENTS_SHOWN = 10
NOT_READY = "OTTLA-CLIENTS-NOT-READY"


async def set_mode(admin: SecurityAdmin, mode: Mode, *, plain_text: bool = False) -> None:
    """Set the mode. The hint of a refusal has the remedy. Raises OttlaError."""
    try:
        await admin.set_security_mode(mode, plain_text=plain_text)
    except RequestFailed as error:
        if "no secret" in str(error):
            error.hint = (
                "Start all nodes with the same --secret-file FILE, or use ottla dev --secure. See docs/security.md."
            )
        elif "answer TLS" in str(error):
            error.hint = "See docs/security.md. Without TLS, others can read the network: ottla secure on --plain-text"
        elif "super user" in str(error):
            error.hint = "Add one: ottla secure"
        raise


async def check_nobody_is_refused(admin: SecurityAdmin) -> None:
    """Raise OttlaError if mode ``on`` would refuse clients, or if nobody can know that."""
    mode = await admin.security_mode()
    if mode == "open" and any(user.is_super for user in await admin.list_users()):
        raise OttlaError(
            "mode open does not note which clients would be refused.",
            code=NOT_READY,
            hint="To note them: ottla secure trial. To set the mode nevertheless: ottla secure on --force",
        )
    if mode != "trial":
        return
    found = await admin.list_refusals()
    clients, silent = len(by_client(found.refusals)), ", ".join(f"n{node}" for node in sorted(found.unanswered))
    if clients or found.left_out:
        problem = f"{clients:,} client{'' if clients == 1 else 's'} would be refused."
    elif silent:
        problem = f"clients may be refused, because not all nodes answered ({silent})."
    else:
        return
    raise OttlaError(
        problem,
        code=NOT_READY,
        hint="See which: ottla secure status. To set the mode nevertheless: ottla secure on --force",
    )


def check_nobody_is_cut_off(nodes: Iterable[DescribeNodeResponse | None]) -> None:
    """Raise OttlaError if clients on other machines still use plain text."""
    if clients := plain_clients(nodes):
        shown = ", ".join(clients[:CLIENTS_SHOWN]) + ", ..." * (len(clients) > CLIENTS_SHOWN)
        raise OttlaError(
            f"these clients would be cut off, because they do not use TLS: {shown}.",
            code="OTTLA-PLAIN-CLIENTS",
            hint="Let them use TLS, as docs/security.md says. Or use --force, or serve them with --plain-text.",
        )


def plain_clients(nodes: Iterable[DescribeNodeResponse | None]) -> list[str]:
    """Return the connected clients on other machines that do not use TLS. None is a node that did not answer."""
    told = [node.tls for node in nodes if node is not None and node.tls is not None]
    found = {each for tls in told for each in tls.plain_clients}
    return [f"{each.principal.removeprefix('User:')} at {each.host} ({_program(each)})" for each in sorted(found)]


def _program(client: PlainClient) -> str:
    return f"{client.client_id}, {client.door}" if client.client_id else client.door
