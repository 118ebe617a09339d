"""Shortens the traceback of Ctrl-C in a blocking call, so that it ends at the user's line as that of ``sleep`` does."""

import sys
from types import TracebackType


def hide_sdk_frames(trace: TracebackType | None) -> None:
    """Cut off the frames in which the SDK waited. If the user's handler was interrupted, all frames stay."""
    last_of_user = None
    while trace is not None:
        if not _is_in_sdk(trace) and _module(trace).partition(".")[0] not in sys.stdlib_module_names:
            last_of_user = trace
        trace = trace.tb_next
    if last_of_user is not None and last_of_user.tb_next is not None and _is_in_sdk(last_of_user.tb_next):
        last_of_user.tb_next = None


def _is_in_sdk(trace: TracebackType) -> bool:
    return _module(trace).startswith("ottla.")


def _module(trace: TracebackType) -> str:
    return str(trace.tb_frame.f_globals.get("__name__"))
