"""The requests DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554)."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, cast

import msgspec

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import (
    AT_ONCE,
    AlterUsersRequest,
    ListUsersRequest,
    ListUsersResponse,
    Mechanism,
    UserChange,
    UsersAltered,
)
from ottla.protocol.security.scram import credential_for_salted
from ottla.raft.metadata.image import ITERATIONS_MAX, ITERATIONS_MIN, NAME_MAX

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, pieces
from ..request_context import BrokerView, KafkaClient, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

_MECHANISMS: dict[int, Mechanism] = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
_NUMBERS = {mechanism: number for number, mechanism in _MECHANISMS.items()}


async def describe_credentials(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeUserScramCredentials
) -> responses.DescribeUserScramCredentials:
    """Handle DescribeUserScramCredentials: mechanisms and iterations, but no keys."""
    requested = Counter(user.name for user in request.users or ())
    try:
        found = await view.call(ListUsersRequest(tuple(requested) or None), ListUsersResponse, checked=True)
    except ApiError as refused:
        error, message = failed(refused)
        return {"error_code": error, "error_message": message, "results": []}
    known = {user.name: user.mechanisms for user in found.users}
    results = [_described(name, known.get(name), requested[name]) for name in requested or known]
    return {"error_code": ErrorCode.NONE, "error_message": None, "results": results}


def _described(name: str, mechanisms: tuple[tuple[Mechanism, int], ...] | None, times: int) -> ResponseFields:
    result = _result(name)
    if times > 1:
        result = _result(name, ErrorCode.DUPLICATE_RESOURCE, f"{name} is in the request twice")
    elif mechanisms is None:
        result = _result(name, ErrorCode.RESOURCE_NOT_FOUND, f"there is no user {name}")
    reported = () if times > 1 or mechanisms is None else mechanisms
    infos = [{"mechanism": _NUMBERS[mechanism], "iterations": iterations} for mechanism, iterations in reported]
    return {**result, "credential_infos": infos}


async def alter_credentials(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterUserScramCredentials
) -> responses.AlterUserScramCredentials:
    """Handle AlterUserScramCredentials. The quorum gets only the keys derived from the salted passwords."""
    changes: dict[str, UserChange] = {}
    results: dict[str, ResponseFields] = {}
    requested: list[requests.ScramCredentialChange] = [*request.deletions, *request.upsertions]
    named = Counter((each.name, each.mechanism) for each in requested)
    for each in requested:
        try:
            if named[each.name, each.mechanism] > 1:
                raise ApiError(ErrorCode.DUPLICATE_RESOURCE, f"a credential of {each.name} is in the request twice")
            changes[each.name] = _with(changes.get(each.name, UserChange(each.name)), each)
        except ApiError as refused:
            results.setdefault(each.name, _result(each.name, *failed(refused)))
    valid = [change for name, change in changes.items() if name not in results]
    for piece in pieces(valid, AT_ONCE):
        try:
            altered = await view.call(AlterUsersRequest(piece), UsersAltered)
        except ApiError as refused:
            results |= {change.name: _result(change.name, *failed(refused)) for change in piece}
            continue
        results |= {change.name: _result(change.name) for change in piece}
        results |= {each.name: _result(each.name, each.error, each.message) for each in altered.failed}
    return {"results": list(results.values())}


def _with(change: UserChange, part: requests.ScramCredentialChange) -> UserChange:
    """Add a deletion or an upsertion to a user's change. Raises ApiError."""
    if not 1 <= len(part.name) <= NAME_MAX:
        raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"the name of a user has 1 to {NAME_MAX} characters")
    mechanism = _MECHANISMS.get(part.mechanism)
    if mechanism is None:
        raise ApiError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, f"there is no SCRAM mechanism {part.mechanism}")
    if not hasattr(part, "salted_password"):
        return msgspec.structs.replace(change, without=(*change.without, mechanism))
    part = cast("requests.ScramCredentialUpsertion", part)
    if not ITERATIONS_MIN <= part.iterations <= ITERATIONS_MAX:
        allowed = f"{ITERATIONS_MIN} to {ITERATIONS_MAX}"
        raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"{allowed} iterations are possible, not {part.iterations}")
    if not 1 <= len(part.salt) <= 255:
        raise ApiError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "the salt has 1 to 255 bytes")
    credential = credential_for_salted(mechanism, part.salted_password, part.salt, part.iterations)
    return msgspec.structs.replace(change, credentials=(*change.credentials, credential))


def _result(name: str, error: ErrorCode = ErrorCode.NONE, message: str | None = None) -> dict[str, Any]:
    return {"user": name, "error_code": error, "error_message": message}
