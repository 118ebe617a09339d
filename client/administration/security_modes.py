"""Changes the security mode, and checks beforehand whether mode ``on`` would lock out current clients."""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple, cast

from ottla.common.messages import counted
from ottla.common.reasons import Reason
from ottla.protocol.nodes import DescribeNodeResponse, PlainClient
from ottla.protocol.security.refusals import resource_text
from ottla.protocol.security.requests import LOG_IN, Mode, Refusal

from ..cluster.grants import Need, grant_commands
from ..errors import OttlaError, RequestFailed
from .security_admin import SecurityAdmin

# --- remedies ---------------------------------------------------------------------------------------------------------
# Suggests the commands that admit a client which the cluster would refuse in mode ``on``.

ANONYMOUS = "User:ANONYMOUS"
_SECURING = " ottla secure"
"""The end of the program name of the commands that change the mode. They must not block themselves."""
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")
_NUMBER = re.compile(r"[-_.]?\d+$")
_SDK = re.compile(r"Ottla \S+ (.+?)(?:\.py)?$")
"""A program that uses the SDK, with the name of its file."""
_SOFTWARE = frozenset(
    {"rdkafka", "kafka-python", "aiokafka", "kafkajs", "producer", "consumer", "Ottla", "HTTP", "curl", "ottla"}
)
"""Default client ids, which name only the client's software."""


class UnauthorizedClient(NamedTuple):
    """A client whose requests would be refused in security mode ``on``."""

    principal: str
    program: str
    host: str


def by_client(refusals: Iterable[Refusal]) -> dict[UnauthorizedClient, list[Refusal]]:
    """Group refusals by client. The ``ottla secure`` command's own anonymous requests are ignored."""
    found: defaultdict[UnauthorizedClient, list[Refusal]] = defaultdict(list)
    for each in refusals:
        if each.principal == ANONYMOUS and each.program.endswith(_SECURING):
            continue
        found[UnauthorizedClient(each.principal, each.program, each.host)].append(each)
    return dict(found)


def refused_row(client: UnauthorizedClient, lacks: Sequence[Refusal]) -> dict[str, Any]:
    """Describe as JSON a client that mode ``on`` would refuse, with its missing permissions and how to grant them."""
    last = datetime.fromtimestamp(max(each.last_ms for each in lacks) / 1000, UTC)
    return {
        "user": client.principal.removeprefix("User:"),
        "client": client.program or None,
        "host": client.host or None,
        "last": last.strftime("%Y-%m-%dT%H:%M:%SZ"),
        "lacks": lacks_text(lacks),
        "remedy": remedy(client, lacks),
    }


def lacks_text(refusals: Iterable[Refusal]) -> str:
    """Return a client's missing permissions as text, such as ``read topic:orders, read group:billing``."""
    lacks = (f"{each.operation} {resource_text(each.resource_type, each.name)}" for each in refusals if _is_acl(each))
    return ", ".join(lacks) or "a login"


def _is_acl(refusal: Refusal) -> bool:
    return refusal.operation != LOG_IN


def remedy(client: UnauthorizedClient, refusals: Sequence[Refusal]) -> str:
    """Return a shell line that grants a refused client its missing permissions, and adds a user if it is anonymous."""
    commands = []
    who = client.principal.removeprefix("User:")
    if client.principal == ANONYMOUS:
        who = _suggested_name(client.program)
        commands.append(f"ottla user add {who}")
    needs = [
        Need(cast(Any, each.operation), cast(Any, each.resource_type), each.name) for each in filter(_is_acl, refusals)
    ]
    # The shorthand for a producer includes the creation of its topic, which a trial notes only at the first use.
    needs += [need._replace(operation="create") for need in needs if need[:2] == ("write", "topic")]
    return "; ".join([*commands, *grant_commands(who, needs)])


def _suggested_name(program: str) -> str:
    """Suggest a user name from a client's id or program file, or return "NAME" if those are generic."""
    of_sdk = _SDK.match(program)
    found = _NAME.match(program if of_sdk is None else of_sdk[1])
    name = "" if found is None else _NUMBER.sub("", found[0])
    return "NAME" if not name or name in _SOFTWARE else name


# --- security modes ---------------------------------------------------------------------------------------------------

CLIENTS_SHOWN = 10
NOT_READY = "OTTLA-CLIENTS-NOT-READY"


async def set_mode(admin: SecurityAdmin, mode: Mode, *, plain_text: bool = False) -> None:
    """Set the security mode. If the cluster refuses, raises OttlaError with the remedy in its hint."""
    try:
        await admin.set_security_mode(mode, plain_text=plain_text)
    except RequestFailed as error:
        if error.reason is Reason.NO_SECRET:
            error.hint = (
                "Start all nodes with the same --secret-file FILE, or use ottla dev --secure. "
                "See docs/guides/security.md."
            )
        elif error.reason is Reason.TLS_UNAVAILABLE:
            error.hint = (
                "See docs/guides/security.md. Without TLS, others can read the network: ottla secure on --plain-text"
            )
        elif error.reason is Reason.NO_SUPER_USER:
            error.hint = "Add one: ottla secure"
        raise


async def check_no_refusals(admin: SecurityAdmin) -> None:
    """Raise OttlaError if mode ``on`` would refuse clients, or if that cannot be determined."""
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
        problem = f"{counted(clients, 'client')} would be refused."
    elif silent:
        problem = f"clients may be refused, because not all nodes answered ({silent})."
    else:
        return
    raise OttlaError(
        problem,
        code=NOT_READY,
        hint="See which: ottla secure status. To set the mode nevertheless: ottla secure on --force",
    )


def check_no_plaintext_clients(nodes: Iterable[DescribeNodeResponse | None]) -> None:
    """Raise OttlaError if clients on other machines still use plain text."""
    if clients := plain_clients(nodes):
        shown = ", ".join(clients[:CLIENTS_SHOWN]) + ", ..." * (len(clients) > CLIENTS_SHOWN)
        raise OttlaError(
            f"these clients would be cut off, because they do not use TLS: {shown}.",
            code="OTTLA-PLAIN-CLIENTS",
            hint="Let them use TLS, as docs/guides/security.md says. Or use --force, or serve them with --plain-text.",
        )


def plain_clients(nodes: Iterable[DescribeNodeResponse | None]) -> list[str]:
    """Describe the remote clients that are connected without TLS. ``nodes`` has None for nodes that did not respond."""
    reported = [node.tls for node in nodes if node is not None and node.tls is not None]
    found = {each for tls in reported for each in tls.plain_clients if not each.client_id.endswith(_SECURING)}
    return [f"{each.principal.removeprefix('User:')} at {each.host} ({_program(each)})" for each in sorted(found)]


def _program(client: PlainClient) -> str:
    return f"{client.client_id}, {client.door}" if client.client_id else client.door
