"""The number of examples or repetitions in a test: fewer for each change than in ``make test-all``."""

import os

NIGHTLY = "TESTS_NIGHTLY" in os.environ


def examples(nightly: int, *, quick: int) -> int:
    """Return the number for this run."""
    return nightly if NIGHTLY else quick
