"""An impatient operator follows the guides on a loaded cluster, and makes one ordinary mistake.

python -m tests.simulation.operator --seeds 0:300 [--jobs 2] [--only mount,restart] [--plant NAME] [--trace FILE]
"""

import argparse
import contextlib
import time
from collections import Counter
from functools import partial
from pathlib import Path

from ..planted import BUGS
from ..processes import process_pool
from ..world import free_silently, ignore_logs
from .run import SCENES, Plan, run_plan


def run_and_show(arguments: argparse.Namespace, seed: int) -> Counter[str]:
    """Print a line about one seed, and return its counts."""
    began_s, plan = time.process_time(), Plan.of(seed, arguments.only, arguments.nodes)
    with BUGS[arguments.plant].plant() if arguments.plant else contextlib.nullcontext():
        outcome = run_plan(seed, plan)
    shape = f"{plan.nodes} nodes{', grown' if plan.is_grown else ''}: {','.join(plan.scenes)}"
    verdict = "ok" if outcome.error is None else f"FAIL {outcome.error!r}"
    print(seed, f"{outcome.virtual_s:.0f} s", outcome.digest, shape, verdict, flush=True)
    if arguments.trace is not None:
        outcome.loop.trace.write(arguments.trace)
    counts = Counter(outcome.result or {"failed": 1})
    del outcome
    free_silently()
    return counts + Counter(cpu_ms=round(1000 * (time.process_time() - began_s)))


def main() -> int:
    """Return the number of failed seeds."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", default="0:10", help="one seed, or FIRST:END")
    parser.add_argument("--only", default=[], type=lambda text: text.split(","), help=f"of {', '.join(SCENES)}")
    parser.add_argument("--nodes", type=int, choices=(3, 4, 5))
    parser.add_argument("--plant", choices=sorted(BUGS), metavar="NAME", help="with this bug")
    parser.add_argument("--trace", type=Path, help="where to write the last run's lines")
    parser.add_argument("--jobs", type=int, default=1)
    arguments = parser.parse_args()
    if unknown := sorted({*arguments.only} - {*SCENES}):
        parser.error(f"there is no scene {unknown[0]}")
    first, _, last = arguments.seeds.partition(":")
    seeds, work = range(int(first), int(last) if last else int(first) + 1), partial(run_and_show, arguments)
    ignore_logs()
    if arguments.jobs == 1:
        total = sum(map(work, seeds), Counter[str]())
    else:
        with process_pool(arguments.jobs, ignore_logs, method="fork") as pool:
            total = sum(pool.map(work, seeds), Counter[str]())
    failed, cpu_s = total.pop("failed", 0), total.pop("cpu_ms") / 1000
    print(f"{len(seeds) - failed} passed, {failed} failed, {cpu_s:.0f} s of CPU: {dict(sorted(total.items()))}")
    return min(failed, 100)


if __name__ == "__main__":
    raise SystemExit(main())
