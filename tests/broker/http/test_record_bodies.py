"""A body that is decoded in one call gives the same records and errors as one that is read record by record."""

from unittest import mock

import pytest
from hypothesis import example, given, strategies as st

from ottla.broker.http import record_json
from ottla.broker.http.record_json import RECORDS_MAX, read_records
from ottla.client.errors import OttlaError
from tests.helpers.calls import counted_calls

RECORDS = st.sampled_from(
    [
        "{}",
        '{"value": {"data": {"a": [1.10,\n  "ü"]}}, "key": {"data": [1, 2]}}',
        '{"value": {"type": "string", "data": "\\u00fc\\n"}, "partition": "3", "timestamp": "2026-11-01"}',
        '{"value": {"data": null}, "headers": [{"name": "a", "value": "YQ=="}]}',
        '{"value": {"data": 1e999}}',
        '{"timestamp": "never"}',
        '{"value": {"type": "BINARY", "data": "?"}}',
        '{"value": {"data": "a\tb"}}',
        '{"value": {"data": "\\x"}}',
        '{"value": {"data": [01]}}',
        '{"value": {"data": {"a": 1,}}}',
        '{"value": {"data": NaN}}',
        '{"value": 1}',
        "1",
    ]
)
BODIES = st.builds(
    lambda before, records, between, ends: before + ends[0] + between.join(records) + ends[1],
    st.sampled_from(["", "\n\n", "\ufeff", "\f"]),
    st.lists(RECORDS, max_size=3),
    st.sampled_from(["", " ", "\n", "\r\n\r\n", ",", ",\n"]),
    st.sampled_from([("", ""), ("", "\n"), ("[", "]"), ("[\n", "]\n{}"), ("[", ""), ("[", ",]")]),
)


def outcome(text):
    try:
        return [(each.record, str(each.location)) for each in read_records(text.encode())]
    except (ValueError, OttlaError) as error:
        return type(error), str(error)


@given(BODIES)
@example('\n[{},\n\n{"timestamp": "never"}]')
@example(f"[{','.join(['{}'] * (RECORDS_MAX + 1))}]")
def test_the_fast_path_equals_the_general_one(text):
    with mock.patch.object(record_json, "_decode_at_once", return_value=None):
        expected = outcome(text)
    assert outcome(text) == expected


@pytest.mark.parametrize("body", [b'[{"value": {"data": 1}}, {}]', b'{"value": {"data": 1}}\n{}\n'])
def test_valid_records_are_parsed_once(body):
    with counted_calls() as calls:
        assert len(read_records(body)) == 2
    assert not calls["documents"]
