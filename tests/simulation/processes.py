"""A pool of processes for many simulated runs."""

import multiprocessing
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager


@contextmanager
def process_pool(
    jobs: int, initializer: Callable[[], None], *, method: str = "forkserver", tasks_each: int | None = None
) -> Iterator[ProcessPoolExecutor]:
    """Return a pool that raises BrokenProcessPool if a process dies. multiprocessing.Pool would wait for ever."""
    pool = ProcessPoolExecutor(jobs, multiprocessing.get_context(method), initializer, max_tasks_per_child=tasks_each)
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)
