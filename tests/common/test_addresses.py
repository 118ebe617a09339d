"""The one parser of HOST:PORT."""

import pytest

from ottla.common.addresses import has_port, split_address


@pytest.mark.parametrize(
    ("text", "expected"), [("a:1", ("a", 1)), (" a.b:0 ", ("a.b", 0)), ("[::1]:65535", ("::1", 65535))]
)
def test_an_address_is_split(text, expected):
    assert split_address(text) == expected


@pytest.mark.parametrize(
    "text", ["", "a", "80", ":80", "a:", "a:99999", "a:-1", "a:٨٠", "http://a:80", "a:1,b:2", "[]:1"]
)
def test_other_text_is_refused(text):
    with pytest.raises(ValueError, match="is not host:port"):
        split_address(text)


def test_an_ipv6_host_has_a_port_only_after_brackets():
    assert [has_port(text) for text in ("a", "a:1", "::1", "[::1]", "[::1]:1")] == [False, True, False, False, True]
