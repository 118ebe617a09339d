"""Pins a fault of docs/reference/not-yet.md with one case, which fails once the fault is fixed or looks different.

No judge accepts a known fault. If random histories would often meet one, their generator avoids it instead.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


class KnownFault(AssertionError):
    """The failure that a test expects."""


def known_fault(reason: str) -> pytest.MarkDecorator:
    """Mark a case that must fail in a block of ``expected_failure``, and nowhere else."""
    return pytest.mark.xfail(strict=True, raises=KnownFault, reason=reason)


@contextmanager
def expected_failure(pattern: str) -> Iterator[None]:
    """Turn a failure whose message matches into KnownFault. Any other one fails the test."""
    try:
        yield
    except AssertionError as error:
        if re.search(pattern, str(error)):
            raise KnownFault(str(error)) from error
        raise
