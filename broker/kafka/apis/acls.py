"""The requests DescribeAcls, CreateAcls and DeleteAcls (KIP-140, KIP-290)."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, Any

from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import (
    AT_ONCE,
    AclEntry,
    AclFilter,
    CreateAclsRequest,
    DeleteAclsRequest,
    DeleteAclsResponse,
    ListAclsRequest,
    ListAclsResponse,
)
from ottla.raft.metadata.image import selected

from ...api.security.handlers import client_entry, new_entry, stored_entry, stored_filter
from ...errors import ApiError
from ..codec.acls import entry_of, fields_of, filter_of
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, in_turns, pieces
from ..request_context import BrokerView, KafkaClient, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

_DONE: ResponseFields = {"error_code": ErrorCode.NONE, "error_message": None}


async def describe_acls(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeAcls
) -> responses.DescribeAcls:
    """Handle DescribeAcls. Entries are grouped by resource pattern."""
    try:
        found = await view.call(ListAclsRequest(filter_of(request)), ListAclsResponse)
    except ApiError as refused:
        error, message = failed(refused)
        return {"error_code": error, "error_message": message, "resources": []}
    patterns = groupby(map(fields_of, found.entries), lambda entry: [entry[name] for name in _PATTERN])
    resources = [{**dict(zip(_PATTERN, pattern, strict=True)), "acls": list(entries)} for pattern, entries in patterns]
    return {"error_code": ErrorCode.NONE, "error_message": None, "resources": resources}


_PATTERN = ("resource_type", "resource_name", "pattern_type")


async def create_acls(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.CreateAcls
) -> responses.CreateAcls:
    """Handle CreateAcls. An invalid entry does not affect the others."""
    results: list[ResponseFields] = [_DONE] * len(request.creations)
    valid: list[tuple[int, AclEntry]] = []
    async for number, creation in in_turns(enumerate(request.creations)):
        try:
            valid.append((number, client_entry(new_entry(entry_of(creation)))))
        except ApiError as refused:
            results[number] = _refused(refused)
    for piece in pieces(valid, AT_ONCE):
        try:
            await view.call(CreateAclsRequest(tuple(entry for _, entry in piece)), ConfigsAltered)
        except ApiError as refused:
            for number, _ in piece:
                results[number] = _refused(refused)
    return {"results": results}


async def delete_acls(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DeleteAcls
) -> responses.DeleteAcls:
    """Handle DeleteAcls. An entry that several filters select is in the result of each."""
    results: list[Any] = [None] * len(request.filters)
    valid: list[tuple[int, AclFilter]] = []
    for number, requested in enumerate(request.filters):
        try:
            found = filter_of(requested)
            stored_filter(found)
            valid.append((number, found))
        except ApiError as refused:
            results[number] = {**_refused(refused), "matching_acls": []}
    for piece in pieces(valid, AT_ONCE):
        try:
            deleted = await view.call(DeleteAclsRequest(tuple(wanted for _, wanted in piece)), DeleteAclsResponse)
        except ApiError as refused:
            for number, _ in piece:
                results[number] = {**_refused(refused), "matching_acls": []}
            continue
        entries = frozenset(map(stored_entry, deleted.entries))
        async for number, wanted in in_turns(piece):
            matching = sorted(selected(entries, stored_filter(wanted)))
            results[number] = {
                **_DONE,
                "matching_acls": [{**_DONE, **fields_of(client_entry(each))} for each in matching],
            }
    return {"filter_results": results}


def _refused(refused: ApiError) -> ResponseFields:
    error, message = failed(refused)
    return {"error_code": error, "error_message": message}
