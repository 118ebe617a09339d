"""Quotas: what users, client ids and addresses may use of each node."""

import msgspec

from ottla.client.administration.quotas import NAMES
from ottla.client.errors import RequestFailed
from ottla.protocol.error_codes import ErrorCode

from .access_answers import QuotaLimits, QuotaList, QuotaRow
from .answers import Done
from .clusters import NoQuery
from .door import RestContext
from .lists import PartQuery, part_of


class QuotaEntityQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """For whom a quota is: a user, a client id, both, or an IP address."""

    user: str = ""
    client: str = ""
    ip: str = ""


def _quota_text(row: QuotaRow) -> str:
    return " ".join(
        f"{kind}={name}" for kind, name in (("user", row.user), ("client", row.client), ("ip", row.ip)) if name
    )


async def list_quotas(door: RestContext, query: PartQuery) -> QuotaList:
    """List the quotas."""
    rows = [
        QuotaRow(user=quota.user, client=quota.client, ip=quota.ip, **{name: quota.limits.get(name) for name in NAMES})
        for quota in await (await door.admin()).list_quotas()
    ]
    return QuotaList(*part_of(rows, query, _quota_text, QuotaRow.__struct_fields__))


async def set_quota(door: RestContext, query: NoQuery, body: QuotaLimits) -> Done:
    """Set or remove limits of a user, a client id, both, or an IP address."""
    limits = {name: limit for name in NAMES if (limit := getattr(body, name)) is not msgspec.UNSET}
    if not limits:
        raise ValueError(f"name at least one limit: {', '.join(NAMES)}")
    await (await door.admin()).set_quota(limits, user=body.user, client=body.client, ip=body.ip)
    return Done(True)


async def remove_quota(door: RestContext, query: QuotaEntityQuery) -> Done:
    """Remove all limits of a user, a client id, both, or an IP address."""
    admin, wanted = await door.admin(), (query.user or None, query.client or None, query.ip or None)
    found = next((quota for quota in await admin.list_quotas() if (quota.user, quota.client, quota.ip) == wanted), None)
    if found is None:
        raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, "there is no such quota")
    await admin.set_quota(dict.fromkeys(found.limits), user=found.user, client=found.client, ip=found.ip)
    return Done(True)
