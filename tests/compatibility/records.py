"""Records, codecs and retry limits that the cases of all Kafka clients share."""

import functools
from collections.abc import Callable
from typing import Any

import pytest

from .worker import NotOffered, Sent

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
TRIES = 300


def not_offered_is_a_skip[T](case: Callable[..., T]) -> Callable[..., T]:
    """Skip a case if the client cannot do it."""

    @functools.wraps(case)
    def run(*arguments: Any, **named: Any) -> T:
        try:
            return case(*arguments, **named)
        except NotOffered as reason:
            pytest.skip(f"not offered: {reason}")

    return run


def various() -> list[Sent]:
    """Return records with and without keys, headers, timestamps and values, and with large ones."""
    return [
        Sent(b"plain", partition=0, timestamp=1_700_000_000_000),
        Sent(b"keyed", key=b"k", partition=0, timestamp=1_700_000_000_001),
        Sent(b"headed", None, (("a", b"1"), ("a", b"2"), ("empty", b"")), 1_700_000_000_002, 0),
        Sent("ü€😀".encode(), "ключ".encode(), (("ü", b"\x00\xff"),), 1_700_000_000_003, 0),
        Sent(b"", b"", (), 1_700_000_000_004, 0),
        Sent(None, b"tombstone", (), 1_700_000_000_005, 0),
        Sent(bytes(range(256)) * 300, b"large", (), 1_700_000_000_006, 0),
        *(Sent(b"%d" % number, b"%d" % (number % 7), (), 1_700_000_001_000 + number, 1) for number in range(200)),
    ]
