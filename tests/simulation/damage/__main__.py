"""Runs the matrix of damage, and prints the number of its cells: ``python -m tests.simulation.damage``."""

import argparse
import gc
import re
import sys
import time
from pathlib import Path

from ..world import ignore_logs
from .cells import all_runs, run_cells


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help='a regular expression for runs, such as "clean .*txnindex"')
    parser.add_argument("--seed", type=int, default=0, help="chooses other bits and cuts")
    parser.add_argument("--count", action="store_true", help="only count the cells")
    parser.add_argument("--trace", type=Path, help="write what the nodes of the last run have logged")
    options = parser.parse_args()
    ignore_logs()
    gc.freeze()  # each run collects garbage twice
    runs = cells = refused = failed = 0
    for run in all_runs(options.seed):
        if not re.search(options.only, str(run)) or not (count := len(run.changes())):
            continue
        runs, cells = runs + 1, cells + count
        if options.count:
            continue
        outcome = run_cells(run)
        if outcome.error is not None:
            failed += count
            print(f"FAILED {run}: {str(outcome.error)[:300] or repr(outcome.error)}", flush=True)
        elif outcome.result:
            refused += count
            print(f"refused, and right after the remedy: {run}", flush=True)
        if options.trace is not None:
            options.trace.write_text(outcome.loop.trace.tail(100_000))
    results = (
        "" if options.count else f": {failed} failed, {refused} needed a remedy; {time.process_time():.0f} s of CPU"
    )
    print(f"{cells} cells in {runs} runs{results}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
