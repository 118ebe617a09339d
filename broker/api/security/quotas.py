"""Changes quotas through the quorum, and lists them."""

import ipaddress

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.quotas import (
    AlterQuotasRequest,
    ListQuotasResponse,
    QuotaChange as AskedChange,
    QuotaDescription,
    QuotaFailure,
    QuotasAltered,
)
from ottla.raft.metadata.results import QuotasAltered as QuorumQuotasAltered
from ottla.raft.metadata.security.commands import AlterQuotas
from ottla.raft.metadata.security.quotas import QuotaChange, Quotas, stored_quotas

from ..quorum_door import ControllerClient


async def alter_quotas(door: ControllerClient, request: AlterQuotasRequest) -> QuotasAltered:
    """Change quotas. Raises ApiError if the quorum cannot decide."""
    failed: dict[int, QuotaFailure] = {}
    valid: list[tuple[int, QuotaChange]] = []
    for number, asked in enumerate(request.changes):
        try:
            valid.append((number, _stored_quota_change(asked)))
        except ApiError as refused:
            failed[number] = QuotaFailure(number, refused.error, str(refused))
    command = AlterQuotas(tuple(change for _, change in valid))
    result, index = await door.decide(command, request.change_id, validate_only=request.validate_only)
    assert isinstance(result, QuorumQuotasAltered)
    for each in result.failed:
        number = valid[each.number][0]
        failed[number] = QuotaFailure(number, ErrorCode.named(each.code), each.message)
    return QuotasAltered(index, tuple(failed[number] for number in sorted(failed)))


def _stored_quota_change(asked: AskedChange) -> QuotaChange:
    """Return the change as the quorum reads it, with addresses in their usual form. Raises ApiError."""
    types = [kind for kind, _ in asked.entity]
    if len(set(types)) < len(types):
        raise ApiError(ErrorCode.INVALID_REQUEST, "a type of entity is named twice")
    entity = sorted((kind, _address(name) if kind == "ip" and name else name) for kind, name in asked.entity)
    try:
        return msgspec.convert({"entity": entity, "limits": asked.limits}, QuotaChange)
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
