"""Errors that only newer clients know."""

import pytest

from ottla.broker.kafka.apis.list_offsets import _error
from ottla.broker.kafka.codec.frames import RequestHeader
from ottla.broker.kafka.versions import ApiKey
from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import OffsetResult


@pytest.mark.parametrize(("version", "expected"), [(1, 5), (4, 5), (5, 78), (9, 78)])
def test_clients_without_offset_not_available_get_a_retriable_error(version: int, expected: int) -> None:
    result = OffsetResult(TopicId("t"), 0, ErrorCode.OFFSET_NOT_AVAILABLE)
    assert _error(result, RequestHeader(ApiKey.LIST_OFFSETS, version, 1, "", 0)) == expected
