"""The requests DescribeClientQuotas and AlterClientQuotas (KIP-546, KIP-612)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import (
    ANY,
    AT_ONCE,
    AlterQuotasRequest,
    ListQuotasRequest,
    ListQuotasResponse,
    QuotaChange,
    QuotasAltered,
)

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, pieces, repeated
from ..request_context import BrokerView, KafkaClient, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

_EXACT, _DEFAULT, _SPECIFIED = 0, 1, 2
"""The ways in which a filter matches: one name, the default for each name, or any entity with this type."""
_TYPES = ("user", "client-id", "ip")


async def describe_quotas(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeClientQuotas
) -> responses.DescribeClientQuotas:
    """Handle DescribeClientQuotas. A strict filter selects only entities with exactly the named types."""
    try:
        wanted = _filter_of(request.components)
        found = await view.call(ListQuotasRequest(), ListQuotasResponse)
    except ApiError as refused:
        error, message = failed(refused)
        return {"error_code": error, "error_message": message, "entries": None}
    entries = [
        {"entity": _entity(each.entity), "values": [{"key": key, "value": limit} for key, limit in each.limits.items()]}
        for each in found.quotas
        if _matches(dict(each.entity), wanted, strict=request.strict)
    ]
    return {"error_code": ErrorCode.NONE, "error_message": None, "entries": entries}


def _filter_of(components: tuple[requests.QuotaFilterComponent, ...]) -> dict[str, str | None]:
    """Return the entity name that the filter wants for each entity type; None matches any name. Raises ApiError."""
    wanted: dict[str, str | None] = {}
    for each in components:
        if each.entity_type not in _TYPES:
            known = ErrorCode.UNSUPPORTED_VERSION if each.entity_type else ErrorCode.INVALID_REQUEST
            raise ApiError(known, f"there are no quotas for {each.entity_type!r}")
        if each.entity_type in wanted:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{each.entity_type} is in the filter twice")
        if each.match_type not in (_EXACT, _DEFAULT, _SPECIFIED) or (each.match is None) == (each.match_type == _EXACT):
            raise ApiError(ErrorCode.INVALID_REQUEST, f"the filter for {each.entity_type} is not valid")
        wanted[each.entity_type] = {_EXACT: each.match, _DEFAULT: ANY}.get(each.match_type)
    if "ip" in wanted and len(wanted) > 1:
        raise ApiError(ErrorCode.INVALID_REQUEST, "a filter for addresses cannot name users or client ids, too")
    return wanted


def _matches(entity: dict[str, str], wanted: dict[str, str | None], *, strict: bool) -> bool:
    if strict and entity.keys() != wanted.keys():
        return False
    return all(kind in entity and name in (None, entity[kind]) for kind, name in wanted.items())


def _entity(entity: tuple[tuple[str, str], ...]) -> list[ResponseFields]:
    return [{"entity_type": kind, "entity_name": None if name == ANY else name} for kind, name in entity]


async def alter_quotas(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterClientQuotas
) -> responses.AlterClientQuotas:
    """Handle AlterClientQuotas."""
    entities = [tuple((each.entity_type, each.entity_name) for each in entry.entity) for entry in request.entries]
    twice = repeated(frozenset(entity) for entity in entities)
    outcomes: list[tuple[ErrorCode, str | None]] = [(ErrorCode.NONE, None)] * len(entities)
    valid: list[tuple[int, QuotaChange]] = []
    for number, (entity, entry) in enumerate(zip(entities, request.entries, strict=True)):
        try:
            if frozenset(entity) in twice:
                raise ApiError(ErrorCode.INVALID_REQUEST, "the entity is in the request twice")
            valid.append((number, _change(entity, entry.ops)))
        except ApiError as refused:
            outcomes[number] = failed(refused)
    for piece in pieces(valid, AT_ONCE):
        internal_request = AlterQuotasRequest(tuple(change for _, change in piece), validate_only=request.validate_only)
        try:
            for each in (await view.call(internal_request, QuotasAltered, checked=True)).failed:
                outcomes[piece[each.number][0]] = each.error, each.message
        except ApiError as refused:
            for number, _ in piece:
                outcomes[number] = failed(refused)
    named = ([{"entity_type": kind, "entity_name": name} for kind, name in entity] for entity in entities)
    return {
        "entries": [
            {"error_code": error, "error_message": message, "entity": entity}
            for (error, message), entity in zip(outcomes, named, strict=True)
        ]
    }


def _change(entity: tuple[tuple[str, str | None], ...], ops: Sequence[requests.QuotaOperation]) -> QuotaChange:
    for kind, name in entity:
        if kind not in _TYPES:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"there are no quotas for {kind!r}")
        if name == "":
            raise ApiError(ErrorCode.INVALID_REQUEST, f"the name of the {kind} is empty")
    if double := repeated(op.key for op in ops):
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{', '.join(sorted(double))} is in the request twice")
    limits: dict[str, float | None] = {op.key: None if op.remove else op.value for op in ops}
    return QuotaChange(tuple((kind, ANY if name is None else name) for kind, name in entity), limits)
