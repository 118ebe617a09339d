"""Removes the SDK's frames from the traceback of Ctrl-C, so that it shows only the user's code."""

import asyncio
import sys
from types import TracebackType


def hide_sdk_frames(error: BaseException | None) -> None:
    """Remove the SDK's frames from the traceback of a KeyboardInterrupt or CancelledError.

    ``asyncio.run`` prints both after Ctrl-C. The frames of a user's handler that the SDK was running are kept.
    """
    seen = set()
    while isinstance(error, KeyboardInterrupt | asyncio.CancelledError) and id(error) not in seen:
        seen.add(id(error))
        if (trace := error.__traceback__) is not None and (len(seen) > 1 or _package(trace) != "ottla"):
            error.__traceback__ = without_sdk(trace)
        error = error.__context__


def without_sdk(trace: TracebackType | None) -> TracebackType | None:
    """Remove the frames of Ottla from a traceback, and return the rest."""
    kept: list[TracebackType] = []
    is_in_sdk = False
    while trace is not None:
        if _package(trace) not in sys.stdlib_module_names:  # its frames belong to their caller
            is_in_sdk = _package(trace) == "ottla"
        if not is_in_sdk:
            kept.append(trace)
        trace = trace.tb_next
    for each in reversed(kept):
        each.tb_next, trace = trace, each
    return trace


def _package(trace: TracebackType) -> str:
    return str(trace.tb_frame.f_globals.get("__name__")).partition(".")[0]
