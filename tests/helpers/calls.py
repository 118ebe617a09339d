"""Counts function calls, which do not vary between runs as times do."""

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def counted_calls() -> Iterator[Counter[str]]:
    """Count the calls of Python functions in this thread, by their qualified names."""
    calls = Counter[str]()

    def profile(frame, event, _):
        if event == "call":
            calls[frame.f_code.co_qualname] += 1

    sys.setprofile(profile)
    try:
        yield calls
    finally:
        sys.setprofile(None)


@contextmanager
def counted_lines() -> Iterator[Counter[str]]:
    """Count the lines that run in this thread, by the qualified names of their functions. This shows loops too."""
    lines = Counter[str]()

    def trace(frame, event, _):
        if event == "line":
            lines[frame.f_code.co_qualname] += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(before)
