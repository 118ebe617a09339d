"""Followers and leaders read each other's short forms, and refuse anything else."""

import pytest
from hypothesis import given, strategies as st

from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.fetch import ReplicaFetchRequest
from ottla.protocol.frames import (
    SHORT,
    BadFrame,
    PartitionNumbers,
    decode_short_request,
    decode_short_response,
    encode_frame,
    encode_short_request,
    encode_short_response,
)

U32, I64 = st.integers(0, 2**32 - 1), st.integers(-(2**63), 2**63 - 1)


@given(st.lists(st.tuples(U32, I64), max_size=5))
def test_a_question_is_read_as_it_was_written(positions):
    message = encode_short_request(positions)
    assert message[0] >= SHORT
    assert list(decode_short_request(message)) == positions


@given(st.lists(st.tuples(U32, U32, st.binary(max_size=40), I64, I64), max_size=5))
def test_a_response_is_read_as_it_was_written(parts):
    news = [(number, epoch, len(data), high, start) for number, epoch, data, high, start in parts]
    message = encode_short_response(news) + b"".join(part[2] for part in parts)
    assert message[0] >= SHORT
    assert decode_short_response(message) == parts


def test_no_frame_is_taken_for_a_short_message():
    assert encode_frame(1, ReplicaFetchRequest(0, 0))[0] < SHORT


@given(st.binary(max_size=80))
def test_other_bytes_are_refused(message):
    for decode, encoded in (
        (decode_short_request, encode_short_request([(1, 2)])),
        (decode_short_response, encode_short_response([])),
    ):
        if message[:1] != encoded[:1]:
            with pytest.raises(BadFrame):
                decode(message)


@pytest.mark.parametrize(
    "bad", [encode_short_response([(1, 1, 5, 0, 0)]), encode_short_response([(1, 1, 0, 0, 0)]) + b"more"], ids=str
)
def test_a_response_has_exactly_the_bytes_that_it_announces(bad):
    with pytest.raises(BadFrame):
        decode_short_response(bad)
    with pytest.raises(BadFrame):
        decode_short_response(bad[:-9])


def test_numbers_are_never_given_twice():
    numbers = PartitionNumbers()
    first, second = (TopicIdPartition(TopicId("t"), partition) for partition in (0, 1))
    assert [numbers.name(first), numbers.name(first)] == [0, 0]
    assert [numbers.forget(first), numbers.forget(first), numbers.get(first)] == [0, None, -1]
    assert [numbers.name(second), numbers.name(first)] == [1, 2]
    assert [numbers.get(second), numbers.get(first)] == [1, 2]
