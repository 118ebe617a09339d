"""Gives every test a timeout. pytest-timeout then prints the stacks of all threads, and this module those of all tasks.

The limits only end a test that hangs, so they leave room for a machine that is many times slower than usual.
"""

import asyncio
import gc
import traceback
from collections.abc import Iterator
from types import FrameType

import pytest

TIMEOUTS_S = {"default": 300, "slow": 900, "real_system": 1800, "nightly": 3600}
"""By tier. With TESTS_NIGHTLY=1 all tests have more examples, so all have the last limit."""


def is_timeout(error: BaseException) -> bool:
    return isinstance(error, pytest.fail.Exception) and "from pytest-timeout" in str(error)


def stacks_of_tasks() -> str:
    """Return where the pending tasks of all event loops wait. The stack of their thread shows only the selector."""
    tasks = [task for task in gc.get_objects() if issubclass(type(task), asyncio.Task) and not task.done()]
    stacks = {task: traceback.StackSummary.extract(_awaiting_frames(task.get_coro())) for task in tasks}
    return "\n".join(f"{task.get_name()}:\n{''.join(stack.format())}" for task, stack in stacks.items())


def _awaiting_frames(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    """``Task.get_stack`` has only the outermost frame."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno
        coroutine = getattr(coroutine, "cr_await", None)
