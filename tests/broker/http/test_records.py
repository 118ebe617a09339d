"""The parameters of requests that read records."""

import pytest
from aiohttp.test_utils import make_mocked_request

from ottla.broker.http.read_options import LastRecords, ReadOptions, read_options


@pytest.mark.parametrize(
    ("query", "options"),
    [
        ("", ReadOptions()),
        ("from=end&limit=1&partition=3", ReadOptions("latest", None, 1, 3)),
        ("from=7&limit=10000", ReadOptions(7, None, 10_000)),
        ("from=-5&type=string", ReadOptions(LastRecords(5), kind="STRING")),
    ],
)
def test_what_is_asked_for(query, options):
    assert read_options(make_mocked_request("GET", f"/?{query}"), 0) == options


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("limit=0", "limit is '0', not a whole number from 1 to 10000"),
        ("limit=10001", "not a whole number from 1 to 10000"),
        ("limit=-1", "limit is '-1'"),
        ("limit=%C2%B2", "limit is"),
        ("limit=" + "9" * 5000, "limit is '999"),
        ("from=-0", "the number of last records in from is '0', not a whole number from 1 to 10000"),
        ("from=yesterday", "from is 'yesterday', not start, end, an offset, -N or a time such as @-1h"),
        ("partition=", "partition is ''"),
        ("limit=1&limit=2", "the parameter limit is given twice"),
        ("group=", "group has 0 characters, not 1 to 255"),
        ("type=text", "type is 'text', not JSON, STRING or BINARY"),
        ("form=1", "unknown parameter 'form'"),
    ],
)
def test_what_cannot_be_meant_is_refused(query, message):
    with pytest.raises(ValueError, match=message):
        read_options(make_mocked_request("GET", f"/?{query}"), 0)
