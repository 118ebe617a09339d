"""The records of `__transaction_state` have Kafka's bytes."""

import pytest
from hypothesis import given, strategies as st

from ottla.broker.coordinator.transaction.records import (
    TransactionMetadata,
    TransactionState,
    decode_record,
    encode_key,
    encode_value,
)
from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.primitives import Malformed

ONGOING = "0001000000000000000500030000ea60010202740300000000000000010000000000000007d000000000000003e80102020002"


def test_kafkas_bytes() -> None:
    partitions = frozenset({TopicPartition("t", 0), TopicPartition("t", 1)})
    transaction = TransactionMetadata(ProducerId(5), 3, 60_000, TransactionState.ONGOING, partitions, 2_000, 1_000, 2)
    assert encode_key("tx").hex() == "000000027478"
    assert encode_value(transaction).hex() == ONGOING
    assert decode_record(encode_key("tx"), bytes.fromhex(ONGOING)) == ("tx", transaction)
    assert decode_record(encode_key("tx"), None) == ("tx", None)


@given(
    st.builds(
        TransactionMetadata,
        *[st.integers(0, 2**62), st.integers(0, 2**15 - 1), st.integers(0, 2**31 - 1)],
        st.sampled_from([state for state in TransactionState if state is not TransactionState.EMPTY]),
        st.frozensets(st.builds(TopicPartition, st.sampled_from("abc"), st.integers(0, 9))),
        *[st.integers(-1, 2**62)] * 2,
        st.sampled_from([0, 2]),
        *[st.integers(-1, 2**62)] * 2,
        st.integers(-1, 2**15 - 1),
    )
)
def test_every_transaction_is_read_back(transaction: TransactionMetadata) -> None:
    assert decode_record(encode_key("ö"), encode_value(transaction)) == ("ö", transaction)


def test_what_is_unknown_or_damaged() -> None:
    assert decode_record(b"\0\x07later", b"") is None
    good = bytes.fromhex(ONGOING)
    for bad in (good[:20], b"\0\x09" + good[2:], good[:16] + b"\x09" + good[17:]):
        with pytest.raises(Malformed):
            decode_record(encode_key("tx"), bad)
