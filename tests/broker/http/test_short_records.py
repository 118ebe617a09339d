"""Long data in a list of records is cut between characters, and its whole size is given."""

import pytest

from ottla.broker.http.record_json import shorten, show_record
from ottla.client.consumer import ConsumerRecord


def record(value: bytes | None) -> ConsumerRecord:
    return ConsumerRecord("t", 0, 7, 0, None, value, (("h", value),))


@pytest.mark.parametrize(
    ("value", "cut", "shown"),
    [
        (b"abc", 3, {"type": "STRING", "data": "abc"}),
        (b"abcd", 3, {"type": "STRING", "data": "abc", "size": 4}),
        ("aé€".encode(), 5, {"type": "STRING", "data": "aé", "size": 6}),
        ("a\U0001f600".encode(), 4, {"type": "STRING", "data": "a", "size": 5}),
        (b"\x80" * 9, 6, {"type": "BINARY", "data": "gICAgICA", "size": 9}),
        (b"1234567", 3, {"type": "STRING", "data": "123", "size": 7}),  # not the number 123
        (None, 3, None),
    ],
)
def test_what_is_long_is_cut(value: bytes | None, cut: int, shown: object) -> None:
    found = show_record(shorten(record(value), cut))
    assert (found["value"], found["headers"]) == (shown, [{"name": "h", "value": shown}])
