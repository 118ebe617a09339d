"""An asyncio event loop on virtual time, whose every callback belongs to a process that can be killed or stopped.

The loop never waits: when no callback is ready, the clock jumps to the next timer. A callback belongs to the process
named by PROCESS in its context, which tasks and timers inherit from their creator. The callbacks of a killed process
never run again. Those of a stopped one are kept, in order, until it continues. A process name is used for one
incarnation only (``b2#3``), so nothing of the old ``b2`` wakes in the new one.
"""

import asyncio
import contextlib
import contextvars
import gc
import heapq
import itertools
import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

import aiohttp

from ottla.client.cluster.distance import MeasuringConnector

from .hardware import Disk, Pool, Processor
from .network import Network, host_of
from .trace import Trace

T = TypeVar("T")

PROCESS: contextvars.ContextVar[str] = contextvars.ContextVar("process", default="")
"""The simulated process that is running; "" is the world outside."""

EXECUTOR_DELAY_S = (0.000_05, 0.003)
SLOW_DISK_PROBABILITY = 0.01
SLOW_DISK_S = 0.2
DEFAULT_EXECUTOR_THREADS = 8
CLOSE_ATTEMPTS_MAX = 20


class SimulationStuck(RuntimeError):
    """There is nothing left to run, and the run has not ended."""


class SimulatedLoop(asyncio.BaseEventLoop):
    """The loop of one run with one seed. ``every`` calls a check between callbacks, each so many virtual seconds."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.now = 0.0
        self.passed_s = 0.0  # on all wall clocks, beside ``now``
        self.passed_at_s = 0.0  # by then, all nodes have noticed it
        self.skews_s: dict[str, float] = {}  # of the wall clocks of some hosts, beside ``Member.skew_s``
        self.steps = 0
        self.trace = Trace(lambda: self.now)
        self.network = Network(self, random.Random(f"network {seed}"))
        self.slow_disks: dict[str, float] = {}  # host -> seconds more at most, for any call of an executor there
        self.slow_disk_probability = SLOW_DISK_PROBABILITY  # for a call of an executor on a healthy host
        self.slowed: Counter[str] = Counter()  # host -> executor calls that its slow disk held up
        self.disks: dict[str, Disk] = {}  # of the hosts that have had a lasting fault of theirs
        self.processors: dict[str, Processor] = {}  # of the hosts with too little CPU
        self.is_in_executor = False
        self.cpu_s: defaultdict[str, float] = defaultdict(float)  # by host; only a Processor counts it
        self._disk_wait_s = 0.0  # of the call that is in an executor now
        self.problems: list[str] = []  # exceptions that nobody retrieved, of live processes
        self._rng = random.Random(f"loop {seed}")
        self._contexts: dict[str, contextvars.Context] = {}
        self._dead: set[str] = set()
        self._stopped: dict[str, list[asyncio.Handle]] = {}
        self._graveyard: list[object] = []  # objects of killed processes, freed after the run, see ``dispose``
        self._executor_free_at: dict[tuple[str, int], float] = defaultdict(float)
        self._executors: dict[int, int] = {}
        self._numbers = itertools.count()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []  # a heap
        self._timer_numbers = itertools.count()
        self._check: Callable[[], None] = lambda: None
        self._check_every_s = float("inf")
        self._next_check = float("inf")
        self.over = False

    # --- processes ----------------------------------------------------------------------------------------------------

    def context_of(self, process: str) -> contextvars.Context:
        """Return a fresh context in which everything belongs to ``process``."""
        if process not in self._contexts:
            context = contextvars.Context()
            context.run(PROCESS.set, process)
            self._contexts[process] = context
        return self._contexts[process].copy()

    def spawn(self, process: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run ``work`` as a task of ``process``."""
        return self.create_task(work, context=self.context_of(process))

    def kill(self, process: str) -> None:
        """End a process. Its tasks are kept, because freeing them would run their ``finally`` blocks."""
        self._dead.add(process)
        self._graveyard.extend(self._stopped.pop(process, ()))
        self._graveyard.extend(asyncio.all_tasks(self))

    def running(self) -> list[str]:
        return [each for each in self._contexts if each and each not in self._dead and each not in self._stopped]

    def is_dead(self, process: str) -> bool:
        return process in self._dead

    def stop_process(self, process: str) -> None:
        """Stop a process as SIGSTOP does."""
        self._stopped.setdefault(process, [])

    def continue_process(self, process: str) -> None:
        """Let a process continue, as SIGCONT does. The callbacks of the meantime run now, in order."""
        self._ready.extend(self._stopped.pop(process, ()))

    def is_stopped(self, process: str) -> bool:
        return process in self._stopped

    def wait_for_disk(self, host: str, operation: str) -> None:
        """Let the running thread or event loop wait as long as ``operation`` takes on this host's disk."""
        process, disk = PROCESS.get(), self.disks.get(host)
        seconds = disk and disk.delays_s.get(operation)
        if not seconds or host_of(process) != host:  # the checkers read disks, too
            return
        self.slowed[host] += 1
        if self.is_in_executor:
            self._disk_wait_s += seconds
        elif not self.is_stopped(process):
            self.trace.note(process, f"the event loop waits for a {operation}")
            self.stop_process(process)
            disk.wait(seconds, partial(self.continue_process, process))

    def heal_hardware(self, host: str) -> None:
        """End the lasting faults of a host's disk and CPU."""
        if host in self.disks:
            self.disks[host].heal()
        self.set_processor(host, None)

    def set_processor(self, host: str, processor: Processor | None) -> None:
        if (old := self.processors.pop(host, None)) is not None:
            self._ready.extendleft(reversed(old.waiting))
            old.waiting.clear()
        if processor is not None:
            self.processors[host] = processor

    def every(self, seconds: float, check: Callable[[], None]) -> None:
        """Call ``check`` between callbacks, about each ``seconds``. An error in it ends the run."""
        self._check, self._check_every_s, self._next_check = check, seconds, self.now + seconds

    # --- the loop itself ----------------------------------------------------------------------------------------------

    def time(self) -> float:
        return self.now

    def _run_once(self) -> None:
        """Do the same as BaseEventLoop, but jump with the clock instead of waiting for sockets."""
        timers, ready = self._timers, self._ready
        while timers and timers[0][2]._cancelled:
            heapq.heappop(timers)
        if not ready:
            if timers:
                self.now = max(self.now, timers[0][0])
            elif not self._stopping:
                raise SimulationStuck(f"nothing is left to happen at {self.now:.3f} s")
        while timers and timers[0][0] <= self.now:
            ready.append(heapq.heappop(timers)[2])
        if self.now >= self._next_check:
            self._next_check = self.now + self._check_every_s
            self._check()
        for _ in range(len(ready)):
            self._dispatch(ready.popleft())

    def _dispatch(self, handle: asyncio.Handle, *, has_cpu: bool = False) -> None:
        if handle._cancelled:
            return
        process = handle._context.get(PROCESS, "")
        if process in self._dead:
            self._graveyard.append(handle)
        elif process in self._stopped:
            self._stopped[process].append(handle)
        elif self.processors and not has_cpu and host_of(process) in self.processors:
            self.cpu_s[host_of(process)] += self.processors[host_of(process)].step_s
            self.processors[host_of(process)].run(handle)
        else:
            self.steps += 1
            handle._run()

    def call_at(
        self, when: float, callback: Callable[..., Any], *arguments: Any, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        """Do the same as BaseEventLoop, but run timers of one moment in their order, and compare them faster."""
        timer = asyncio.TimerHandle(when, callback, arguments, self, context)
        if not self.over:
            heapq.heappush(self._timers, (when, next(self._timer_numbers), timer))
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. Cancelled timers are dropped at their time."""

    def _write_to_self(self) -> None:
        """Do nothing, because no other thread has to wake the loop."""

    def _process_events(self, event_list: object) -> None:
        """Do nothing, because there are no events except timers and callbacks."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        handle = context.get("handle")
        if self.over or self.is_dead(PROCESS.get() if handle is None else handle._context.get(PROCESS, "")):
            return
        error = context.get("exception")
        if _is_aiohttps_own(error):
            return
        if error is not None and not isinstance(error, Exception):
            raise error
        self.problems.append(f"{self.now:.3f} {PROCESS.get()}: {context.get('message')}: {error!r}")
        self.trace.note(PROCESS.get(), "UNHANDLED", context.get("message"), repr(error))

    # --- the parts of a loop that product code uses -------------------------------------------------------------------

    def run_in_executor(self, executor: Any, call: Callable[..., T], *arguments: Any) -> "asyncio.Future[T]":
        """Run ``call`` in place of a thread, a while after its predecessors in the same executor.

        Its result takes another while. So a kill or a power cut may come before, between and after.
        """
        future: asyncio.Future[T] = self.create_future()
        begin_s, end_s = self._rng.uniform(*EXECUTOR_DELAY_S), self._rng.uniform(*EXECUTOR_DELAY_S)
        if self._rng.random() < self.slow_disk_probability:
            begin_s += self._rng.uniform(0, SLOW_DISK_S)
        slow_s = self.slow_disks.get(host_of(PROCESS.get()))
        if slow_s is not None:
            begin_s += self._rng.uniform(0, slow_s)
            self.slowed[host_of(PROCESS.get())] += 1
        number = self._executors.setdefault(id(executor), next(self._numbers))
        self._graveyard.append(executor)  # no other executor may get its id
        key = (PROCESS.get(), number)
        begins_at = max(self.now, self._executor_free_at[key]) + begin_s
        self._executor_free_at[key] = begins_at + end_s
        threads = getattr(executor, "_max_workers", DEFAULT_EXECUTOR_THREADS)
        self.call_at(begins_at, self._run_blocking, future, end_s, partial(call, *arguments), key, threads)
        return future

    def backlog_s(self) -> float:
        """Return the time until the calls now in executors have ended, and the data now on the network has arrived."""
        return max(self.now, self.network.last_arrival_s(), *self._executor_free_at.values()) - self.now

    def _run_blocking(
        self, future: "asyncio.Future[T]", end_s: float, call: Callable[[], T], pool: Pool, threads: int
    ) -> None:
        disk = self.disks.get(host_of(pool[0]))
        if disk and disk.queues(pool, threads, self._later(self._run_blocking, future, end_s, call, pool, threads)):
            return
        self.is_in_executor, self._disk_wait_s = True, 0.0
        try:
            result, error = call(), None
        except BaseException as raised:
            if self.is_dead(PROCESS.get()):
                return  # the power failed within the call
            if not isinstance(raised, Exception):
                raise
            result, error = None, raised
        finally:
            self.is_in_executor = False
        if disk and self._disk_wait_s:
            disk.keep_thread(pool, self._disk_wait_s, self._later(_resolve, future, result, error))
        else:
            self.call_later(end_s, _resolve, future, result, error)

    def _later(self, call: Callable[..., None], *arguments: Any) -> Callable[[], Any]:
        """Return a function that schedules ``call`` in the process that is running now."""
        return partial(self.call_soon, call, *arguments, context=contextvars.copy_context())

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Do nothing, because there is no such executor."""

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> list[Any]:
        return [(2, 1, 6, "", (host, port))]

    async def create_server(self, protocol_factory: Any, host: Any = None, port: Any = None, **_: Any) -> Any:
        return self.network.listen(PROCESS.get(), protocol_factory, host, port)

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, *, sock: Any = None, **_: Any
    ) -> Any:
        address = sock.address if sock is not None else (host, port)
        return await self.network.connect(PROCESS.get(), protocol_factory, address)

    # --- the end ------------------------------------------------------------------------------------------------------

    def dispose(self) -> None:
        """End all coroutines after the run, free everything that refers to this loop, and close it.

        A suspended coroutine would run its ``finally`` blocks whenever it is collected, and fail there without a loop.
        """
        self.over = True
        self._dead.update(self._contexts)
        self._ready: deque[asyncio.Handle] = deque(maxlen=0)  # callbacks of finalizers are dropped
        for task in asyncio.all_tasks(self):
            _close(task.get_coro())
        for generator in list(self._asyncgens):
            with contextlib.suppress(Exception):
                generator.aclose().send(None)
        _disable_finalizers(self)
        self._check = lambda: None
        self._timers.clear()
        self._graveyard.clear()
        self._stopped.clear()
        self.disks.clear()
        self.processors.clear()
        self.network.dispose()
        self.close()

    def _check_closed(self) -> None:
        """Do nothing. Finalizers may schedule callbacks after the run, which are dropped."""


def _close(coroutine: Any) -> None:
    """End a coroutine of a killed process. Errors of its ``finally`` blocks have no meaning."""
    for _ in range(CLOSE_ATTEMPTS_MAX):  # each block that awaits needs another attempt
        with contextlib.suppress(Exception, asyncio.CancelledError, BaseExceptionGroup):
            coroutine.close()
            return


def _disable_finalizers(loop: SimulatedLoop) -> None:
    """Mark the connections of a loop as closed. They warn otherwise, but a killed process closes nothing."""
    closed = {
        aiohttp.ClientSession: ("_connector", None),
        aiohttp.TCPConnector: ("_closed", True),
        MeasuringConnector: ("_closed", True),
        aiohttp.ClientResponse: ("_closed", True),
        aiohttp.connector.Connection: ("_protocol", None),
    }
    for each in gc.get_objects():
        if type(each) in closed and getattr(each, "_loop", None) is loop:
            setattr(each, *closed[type(each)])
        elif type(each) is asyncio.StreamWriter and each._loop is loop:
            each.close()


def _is_aiohttps_own(error: Any) -> bool:
    """Return whether aiohttp raised this for a connection that ended early. Its task then finds no manager."""
    trace = error.__traceback__ if isinstance(error, AssertionError) else None
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is not None and trace.tb_frame.f_code.co_filename.endswith("aiohttp/web_protocol.py")


def _resolve(future: "asyncio.Future[Any]", result: Any, error: Exception | None) -> None:
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)
