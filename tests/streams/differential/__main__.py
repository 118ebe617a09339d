"""Compares many programs: ``python -m tests.streams.differential --seeds 0:2000 --jobs 2``."""

import argparse
import signal
import traceback

from tests.simulation.processes import process_pool

from .runs import difference

CPU_S_MAX = 20
"""A program that takes longer is reported as wrong."""


def check(seed: int) -> str | None:
    signal.signal(signal.SIGPROF, signal.default_int_handler)
    signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)
    try:
        return difference(seed)
    except Exception, KeyboardInterrupt:
        return f"seed {seed}: {traceback.format_exc()}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0:2000", help="the first seed, and the one behind the last")
    parser.add_argument("--jobs", type=int, default=2)
    arguments = parser.parse_args()
    seeds, wrong = range(*map(int, arguments.seeds.split(":"))), 0
    with process_pool(arguments.jobs, int, method="fork") as pool:
        for found in filter(None, pool.map(check, seeds, chunksize=5)):
            wrong += 1
            print(found, end="\n\n", flush=True)
    print(f"{len(seeds) - wrong} programs agree, {wrong} do not")
    return int(wrong > 0)


if __name__ == "__main__":
    raise SystemExit(main())
