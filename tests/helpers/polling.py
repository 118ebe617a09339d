"""Waits for a condition that offers no event: ``await until(...)`` in a coroutine, ``wait_until(...)`` elsewhere.

    leader = await until(lambda: node.leader, "a leader is elected")
    wait_until(path.read_text, accept=lambda text: text == "done", explain=worker.log)

Both return the first value of the condition that is true, or that ``accept`` accepts. An error of the condition ends
the wait. After the deadline they raise an AssertionError with ``what`` or the source of the condition, its last value,
the variables that it uses, and the result of ``explain``.

The first pauses are shorter than ``interval_s``. Raise it for a condition that sends requests or starts processes.
"""

import asyncio
import functools
import inspect
import itertools
import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

DEADLINE_S = 120.0
"""Only a failing test waits this long, so it is generous enough for a busy machine."""
INTERVAL_S = 0.01


def wait_until(
    condition: Callable[[], Any],
    what: str = "",
    *,
    accept: Callable[[Any], object] = bool,
    explain: Callable[[], object] | None = None,
    interval_s: float = INTERVAL_S,
    timeout_s: float = DEADLINE_S,
) -> Any:
    """Block until the condition holds, and return its value."""
    __tracebackhide__ = True
    deadline_s, pauses = time.monotonic() + timeout_s, _pauses(interval_s)
    while True:
        value = condition()
        if inspect.iscoroutine(value):  # it would count as true
            value.close()
            raise TypeError("the condition is asynchronous; use `await until(...)`")
        if accept(value):
            return value
        if time.monotonic() >= deadline_s:
            raise _failure(condition, what, [value], explain, timeout_s)
        time.sleep(next(pauses))


async def until(
    condition: Callable[[], Any],
    what: str = "",
    *,
    accept: Callable[[Any], object] = bool,
    explain: Callable[[], object] | None = None,
    interval_s: float = INTERVAL_S,
    timeout_s: float = DEADLINE_S,
) -> Any:
    """Wait until the condition holds, and return its value. The condition may return a coroutine.

    It reads only the loop's clock, so it is deterministic in virtual time. ``interval_s=0`` checks on every iteration
    of the loop.
    """
    __tracebackhide__ = True
    last: list[Any] = []
    try:
        async with asyncio.timeout(timeout_s) as deadline:
            for pause_s in _pauses(interval_s):
                value = condition()
                last = [await value if inspect.iscoroutine(value) else value]
                if accept(last[0]):
                    return last[0]
                await asyncio.sleep(pause_s)
    except TimeoutError:
        if not deadline.expired():
            raise
    raise _failure(condition, what, last, explain, timeout_s)


def while_running(task: "asyncio.Future[Any]", condition: Callable[[], Any]) -> Callable[[], Any]:
    """Return a condition that raises the error of the task, instead of waiting for what a failed task cannot do."""

    @functools.wraps(condition)
    def checked() -> Any:
        if not (value := condition()) and task.done():
            task.result()
        return value

    return checked


def read_until(output: IO[str], text: str) -> str:
    """Return the next line of a process that has this text. On a busy machine, warnings may come before it."""
    __tracebackhide__ = True
    skipped = []
    for line in iter(output.readline, ""):
        if text in line:
            return line
        skipped.append(line)
    raise AssertionError(f"the output has ended without {text!r}:\n{''.join(skipped)}")


def freeze(pid: int) -> None:
    """Send SIGSTOP and wait for it. Until the thread that gets the signal has a CPU, the others continue."""

    def has_stopped(thread: str) -> bool:
        try:
            return Path(f"/proc/{pid}/task/{thread}/stat").read_text().rpartition(") ")[2][0] in "TZX"
        except FileNotFoundError, ProcessLookupError:  # it has ended
            return True

    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: all(map(has_stopped, os.listdir(f"/proc/{pid}/task"))), "all threads have stopped")


def _pauses(interval_s: float) -> Iterator[float]:
    return itertools.chain((interval_s / 8, interval_s / 4, interval_s / 2), itertools.repeat(interval_s))


def _failure(
    condition: Callable[[], Any], what: str, last: list[Any], explain: Callable[[], object] | None, timeout_s: float
) -> AssertionError:
    lines = [f"not within {timeout_s:g} s: {what or _source(condition)}"]
    lines.append(f"last value: {last[0]!r:.2000}" if last else "the condition never returned")
    if inspect.isfunction(condition := inspect.unwrap(condition)):
        for name, cell in zip(condition.__code__.co_freevars, condition.__closure__ or (), strict=True):
            try:
                lines.append(f"{name} = {cell.cell_contents!r:.500}")
            except ValueError:
                lines.append(f"{name} is not assigned")
    if explain is not None:
        lines.append(str(explain()))
    return AssertionError("\n".join(lines))


def _source(condition: Callable[[], Any]) -> str:
    try:
        return inspect.getsource(condition).strip()
    except OSError, TypeError:
        return repr(condition)
