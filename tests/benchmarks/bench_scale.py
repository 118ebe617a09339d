"""Measures how the cost of a cluster grows in one dimension: at the usual size, and at ten times that.

    python -m tests.benchmarks.bench_scale                       lists the dimensions
    python -m tests.benchmarks.bench_scale members groups        runs these, or `all`
    python -m tests.benchmarks.bench_scale topics --sizes 100 300

For each phase it prints the CPU time of all nodes and the longest step of any node's event loop, with the ratio of the
sizes. A step is CPU time too, so a busy machine hardly changes the figures. Steps below 20 ms are shown as 0.
Budgets: no step above 100 ms, and no more CPU time than in proportion to the work.
"""

import argparse
import asyncio
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.benchmarks.scale.dimensions import DIMENSIONS
from tests.benchmarks.scale.measured import PATIENT, Figures, MeasuredCluster


async def measure(name: str, size: int, options: argparse.Namespace) -> Figures:
    print(f"  {name} = {size}", file=sys.stderr, flush=True)
    directory = Path(tempfile.mkdtemp(prefix="ottla-scale-", dir=options.directory))
    settings = [*(() if options.default_timeouts else PATIENT), *options.set]
    try:
        async with MeasuredCluster(directory, settings) as cluster:
            await DIMENSIONS[name].measure(cluster, size)
            return cluster.figures
    finally:
        if options.keep:
            print(f"files: {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)


def show(name: str, sizes: Sequence[int], columns: Sequence[Figures]) -> None:
    print(f"\n{DIMENSIONS[name].measure.__doc__}\n{name:72}{''.join(f'{size:>12,}' for size in sizes)}       ratio")
    for row in dict.fromkeys(row for column in reversed(columns) for row in column):
        values = [column.get(row, "") for column in columns]
        has_ratio = len(values) > 1 and values[0] and all(type(value) in (int, float) for value in values)
        ratio = f"{values[-1] / values[0]:12.1f}" if has_ratio else ""
        print(f"{row:72}{''.join(f' {value!s:>11}' for value in values)}{ratio}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dimensions", nargs="*", metavar="DIMENSION")
    parser.add_argument("--sizes", type=int, nargs="+", help="instead of the usual size and ten times that")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting of all nodes")
    parser.add_argument("--default-timeouts", action="store_true", help="do not lengthen the failure timeouts")
    parser.add_argument("--directory", help="for the nodes' files")
    parser.add_argument("--keep", action="store_true", help="keep these files, with all long steps in `steps`")
    options = parser.parse_args()
    chosen = list(DIMENSIONS) if options.dimensions == ["all"] else options.dimensions
    if unknown := [name for name in chosen if name not in DIMENSIONS]:
        parser.error(f"there is no dimension {unknown[0]}")
    for name, (function, usual_size) in () if chosen else DIMENSIONS.items():
        print(f"{name:18}{usual_size:>10,}  {function.__doc__}")
    for name in chosen:
        sizes = options.sizes or [DIMENSIONS[name].usual_size, 10 * DIMENSIONS[name].usual_size]
        show(name, sizes, [asyncio.run(measure(name, size, options)) for size in sizes])


if __name__ == "__main__":
    main()
