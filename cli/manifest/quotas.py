"""The section ``[[quotas]]`` of a manifest."""

from collections.abc import Mapping
from functools import partial
from ipaddress import ip_address
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.administration.requests import change
from ottla.client.administration.security_admin import EACH, NAMES, change_of
from ottla.client.client import Client
from ottla.client.errors import error_for
from ottla.common.command_errors import UsageProblem
from ottla.common.units import as_size
from ottla.protocol.security.requests import QuotasAltered

from ..security.quotas import IN_BYTES, QuotaTarget, parse_limit
from .document import Table, Tables
from .plan import Plan, difference, sign


class Quota(NamedTuple):
    """The declared limits of an entity."""

    table: Table
    limits: dict[str, float]


def read(root: Table) -> dict[QuotaTarget, Quota]:
    """Read all quotas."""
    quotas: dict[QuotaTarget, Quota] = {}

    def read_one(table: Table) -> None:
        table.allow_only((*QuotaTarget._fields, *NAMES))
        user, client, ip = (table.get(key, str) for key in QuotaTarget._fields)
        target = QuotaTarget(user, client, str(ip_address(ip)) if ip and ip != EACH else ip)
        if target in quotas:
            raise UsageProblem("an earlier quota has the same user, client and ip")
        quotas[target] = Quota(table, {})
        for name in sorted(NAMES.keys() & table.values.keys()):
            with table.checking(name):
                quotas[target].limits[name] = parse_limit(name, str(table.values[name]).strip())

    root.listed("quotas", read_one)
    return quotas


def _written(limits: Mapping[str, float]) -> dict[str, object]:
    whole = {name: int(limit) for name, limit in limits.items() if limit.is_integer() and limit < 2**63}
    sizes = {name: as_size(limit) for name, limit in whole.items() if name in IN_BYTES}
    return {**dict(sorted(limits.items())), **whole, **sizes}


async def _present(client: Client) -> dict[QuotaTarget, dict[str, float]]:
    return {QuotaTarget(it.user, it.client, it.ip): it.limits for it in await client.admin.list_quotas()}


def _is_within(target: QuotaTarget, prefixes: tuple[str, ...]) -> bool:
    return (target.user or target.client or target.ip or "").startswith(prefixes)


async def export(client: Client, prefixes: tuple[str, ...]) -> Tables:
    """Return the tables of quotas."""
    present = await _present(client)
    return [
        (("quotas", 0), it._asdict() | _written(limits)) for it, limits in present.items() if _is_within(it, prefixes)
    ]


async def plan(plan: Plan, declared: Mapping[QuotaTarget, Quota]) -> None:
    """Add the changes of quotas."""
    cluster, present = plan.client.cluster, await _present(plan.client)
    pruned = {target: Quota(plan.root, {}) for target in present if _is_within(target, plan.prefixes)}
    for target, (table, after) in {**pruned, **declared}.items():
        if (before := present.get(target, {})) == after:
            continue
        limits = {name: after.get(name) for name in before | after}
        text = f"quota {difference({}, target._asdict())}: {difference(_written(before), _written(after))}"
        plan.add(
            table, f"{sign(before, after)} {text}", partial(plan.client.admin.set_quota, limits, **target._asdict())
        )
        with table.checking():
            request = replace(change_of(cluster, limits, *target), validate_only=True)
            for failure in (await change(cluster, request, QuotasAltered)).failed:
                raise error_for(failure.error, failure.message)
