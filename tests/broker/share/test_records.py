"""The records of `__share_group_state` are Kafka's."""

import pytest

from ottla.broker.coordinator.share.interface import SharePartitionKey
from ottla.broker.coordinator.share.shard import ShareSnapshot, ShareUpdate, StateRecord, decode_record, encode_record
from ottla.broker.peers.coordinator_messages import StateBatch, StoredState
from ottla.protocol.primitives import Malformed

pytestmark = pytest.mark.slow

KEY = SharePartitionKey("g", "AAAAAAAAAAEAAAAAAAAAAg", 3)
SNAPSHOT = StateRecord(
    KEY,
    ShareSnapshot(
        1,
        2,
        7,
        100,
        1000,
        2000,
        (StateBatch(100, 100, StoredState.AVAILABLE, 1), StateBatch(101, 105, StoredState.DONE, 1)),
        5,
        0,
        7,
    ),
)
UPDATE = StateRecord(KEY, ShareUpdate(1, 7, 100, (StateBatch(106, 106, StoredState.AVAILABLE, 2, held=True),), 5))
GOLDEN_SNAPSHOT = (
    "00000001670000000000000001000000000000000200000003",
    "0000000000010000000200000007000000000000006400000000000003e800000000000007d0030000000000000064000000000000006400"
    "000100000000000000006500000000000000690200010001000400000005",
)
GOLDEN_UPDATE = (
    "00010001670000000000000001000000000000000200000003",
    "00000000000100000007000000000000006402000000000000006a000000000000006a00000201e807010101000400000005",
)


@pytest.mark.parametrize(("record", "golden"), [(SNAPSHOT, GOLDEN_SNAPSHOT), (UPDATE, GOLDEN_UPDATE)])
def test_records_are_those_of_kafkas_classes(record, golden):
    key, value = encode_record(record)
    assert (key.hex(), value.hex()) == golden
    assert decode_record(key, value) == record


def test_all_fields_survive():
    jobs = (
        StateBatch(5, 9, StoredState.AVAILABLE, 300, False, 1_700_000_000_000, 7),
        StateBatch(12, 12, StoredState.ARCHIVING, 5),
    )
    for value in (ShareUpdate(3, 4, None, jobs, 0, 2**40), ShareSnapshot(3, 4, 5, 5, 1, 2, jobs, 1, 9, 4), None):
        assert decode_record(*encode_record(StateRecord(KEY, value))) == StateRecord(KEY, value)


def test_records_of_later_releases_are_passed_over_and_bad_ones_named():
    key, value = encode_record(SNAPSHOT)
    assert decode_record(b"\0\x09" + key[2:], value) is None
    for bad in (b"\0\x01" + value[2:], value[:-3], value.replace(b"\x02\0\x01\0", b"\x07\0\x01\0")):
        with pytest.raises(Malformed):
            decode_record(key, bad)
