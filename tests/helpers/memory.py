"""Measures the memory that a function needs."""

import multiprocessing
import tracemalloc
import warnings
from collections.abc import Callable


def peak_bytes(function: Callable[[], object]) -> int:
    """Call the function in a fork of this process, and return the peak of its allocations.

    tracemalloc counts all threads, and asyncio allocates 256 KB for each read. A fork does not have the threads of the
    session's fixtures. The function must therefore need no lock that such a thread may hold.
    """
    context = multiprocessing.get_context("fork")
    peak = context.RawValue("q")

    def measure() -> None:
        tracemalloc.start()
        function()
        peak.value = tracemalloc.get_traced_memory()[1]

    process = context.Process(target=measure, daemon=True)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of a fork with several threads
        process.start()
    process.join()
    assert process.exitcode == 0, "the function has failed; see the captured stderr"
    return peak.value
