"""`ottla quota`: limits what clients may use."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint
from ottla.common.units import SIZE, amount

from ..output import Output, show_rows
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.administration.security_admin import Quota
    from ottla.client.client import Client

COLUMNS = ("user", "client", "ip", "produce", "consume", "requests", "mutations", "connections")
IN_BYTES = ("produce", "consume")


class QuotaTarget(NamedTuple):
    """The entity of a quota: a user, a client id, both, or an IP address."""

    user: str | None
    client: str | None
    ip: str | None


def set_quota(servers: str, entity: QuotaTarget, pairs: Sequence[str]) -> None:
    """Set limits, such as ``produce=10MB``. Raises UsageProblem, ConfigError."""
    limits = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals:
            raise UsageProblem(f"{pair!r} is not a quota", hint="For example: produce=10MB")
        limits[name.strip()] = parse_limit(name.strip(), value.strip())
    user, client_id, ip = entity
    with_client(servers, lambda client: client.admin.set_quota(limits, user=user, client=client_id, ip=ip))
    eprint("Set the quota.")


def parse_limit(name: str, value: str) -> float:
    """Parse the value of the quota ``name``: a number, a byte rate such as 10MB/s, or a percentage such as 50%."""
    plain = value.removesuffix("%") if name == "requests" else value.removesuffix("/s")
    try:
        in_bytes = amount(plain, SIZE) if name in IN_BYTES else None
        return float(plain if in_bytes is None else in_bytes)
    except ValueError as error:
        example = {"requests": "50%"}.get(name, "10MB" if name in IN_BYTES else "10")
        raise UsageProblem(f"{name} is {value!r}", hint=f"For example: {name}={example}") from error


def unset(servers: str, entity: QuotaTarget, names: Sequence[str]) -> None:
    """Remove an entity's quotas ``names``, by default all. Raises ConfigError, and NotFound if none of them is set."""
    from ottla.client.administration.security_admin import NAMES

    known = [name for name in NAMES if (name == "connections") == (entity.ip is not None)]
    limits = dict.fromkeys(names or known)

    async def remove(client: "Client") -> bool:
        quotas = await client.admin.list_quotas()
        await client.admin.set_quota(limits, user=entity.user, client=entity.client, ip=entity.ip)
        return any(limits.keys() & quota.limits for quota in quotas if (quota.user, quota.client, quota.ip) == entity)

    if not with_client(servers, remove):
        raise NotFound("there was no such quota.", hint="List all quotas: ottla quota ls")
    eprint("Removed the quota.")


def list_quotas(servers: str, output: Output) -> None:
    """Print the quotas, with a row for each user, client id or IP address that has any."""
    quotas = with_client(servers, lambda client: client.admin.list_quotas())
    show_rows([*map(_row, quotas)], COLUMNS, output)


def _row(quota: "Quota") -> dict[str, Any]:
    limits = {name: _plain(quota.limits.get(name)) for name in COLUMNS[3:]}
    return {"user": quota.user, "client": quota.client, "ip": quota.ip, **limits}


def _plain(limit: float | None) -> float | None:
    return int(limit) if limit is not None and limit.is_integer() else limit
