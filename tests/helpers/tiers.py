"""Reads a test's tier from its markers, for ``pytest --tier``. docs/internals/contributing.md has the commands.

default       has no marker, or ``smoke``, which exempts an end-to-end case from the ``slow`` of its file.
slow          needs only Python, but too much time for ``make test``.
real_system   needs a program that pip does not install.

In any tier, a case runs only with TESTS_NIGHTLY=1 or ``--seed`` if it is marked ``nightly``, or is beyond its
``quick_cases``.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

import pytest

TIERS = ("default", "slow", "real_system")


def tier_of(item: pytest.Item) -> str:
    if item.get_closest_marker("real_system"):
        return "real_system"
    return "slow" if item.get_closest_marker("slow") and not item.get_closest_marker("smoke") else "default"


def beyond_quick_cases(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """A case that is named on the command line is the first of its test here, so it runs."""
    seen = defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("quick_cases")
        for name, count in marker.kwargs.items() if marker else ():
            value, values = item.callspec.params[name], seen[item.parent, item.originalname, name]
            if value not in values:
                values.append(value)
            if values.index(value) >= count:
                yield item
