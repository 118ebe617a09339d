"""Notes the long steps of a node's event loop. Python loads this in each process that has its directory in its path.

A step is the CPU time of the loop's thread in one turn. Unlike the lateness of a timer, it leaves out waits for
the disk and for other threads, and measuring it costs an idle node nothing: a timer on CPU time samples the stack and
queues a callback, and a step lies between two callbacks. So it may be too long by one interval.
"""

import atexit
import gc
import json
import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path
from types import FrameType

INTERVAL_S = 0.005
NOTED_S = 0.02
FRAMES = 4


class StepMeter:
    """Appends a line of JSON to ``path`` for each step of at least NOTED_S."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._turned_s: float | None = None
        self._samples = Counter[str]()
        self._collected_s = self._collecting_since_s = 0.0

    def start(self) -> None:
        gc.callbacks.append(self._collect)
        signal.signal(signal.SIGPROF, self._sample)
        signal.siginterrupt(signal.SIGPROF, False)
        self._begin()
        os.register_at_fork(after_in_child=self._begin)  # a child has no timers
        atexit.register(signal.setitimer, signal.ITIMER_PROF, 0)

    def _begin(self) -> None:
        self._turned_s = None
        signal.setitimer(signal.ITIMER_PROF, INTERVAL_S, INTERVAL_S)

    def _collect(self, phase: str, _: object) -> None:
        if phase == "start":
            self._collecting_since_s = time.thread_time()
        else:
            self._collected_s += time.thread_time() - self._collecting_since_s

    def _sample(self, _: int, frame: FrameType | None) -> None:
        running = getattr(sys.modules.get("asyncio.events"), "_get_running_loop", None)
        if running is None or (loop := running()) is None or loop.is_closed():
            return
        is_first = not self._samples
        self._samples[_functions(frame)] += 1
        if is_first:
            loop.call_soon_threadsafe(self._turned)

    def _turned(self) -> None:
        now_s = time.thread_time()
        if self._turned_s is not None and now_s - self._turned_s >= NOTED_S:
            where = self._samples.most_common(1)[0][0]
            step = {"at": time.time(), "s": now_s - self._turned_s, "gc_s": self._collected_s, "where": where}
            with self._path.open("a") as steps:
                steps.write(json.dumps(step) + "\n")
        self._turned_s, self._collected_s, self._samples = now_s, 0.0, Counter()


def _functions(frame: FrameType | None) -> str:
    """Return the innermost functions of Ottla in a stack."""
    found: list[str] = []
    while frame is not None and len(found) < FRAMES:
        if frame.f_globals.get("__name__", "").startswith("ottla.") and not frame.f_code.co_name.startswith("<"):
            found.append(f"{frame.f_globals['__name__'].rpartition('.')[2]}.{frame.f_code.co_name}")
        frame = frame.f_back
    return " < ".join(found)


if "BENCH_STEPS" in os.environ:
    StepMeter(Path(os.environ["BENCH_STEPS"])).start()
