"""The CPU time of many features, each through an interface that users call: ``make bench [ONLY=PATTERN] [RUNS=3]``.

A shape runs at a usual size and at ten times that. Its cost is the CPU time of the client and the nodes for one unit;
over HTTP only the server counts, and a database server never does. Growth is the cost at the large size divided by the
usual one. A ratio divides the cost by that of a floor or peer at the same size, and the worse of the two sizes counts.
The exit code is 1 if the median ratio of the runs exceeds its goal. This needs Linux and PostgreSQL.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
from contextlib import ExitStack, chdir
from statistics import median

from .bench import LIMIT_S, Bench, cost
from .shapes import SHAPES, Shape


def measure(b: Bench, shape: Shape) -> tuple[float, float]:
    """Print the costs of a shape, and return its ratio and its growth."""
    name, unit, size, counted, work, (peer_name, peer), goal = shape
    pairs = [(n, cost(b, work, n), cost(b, peer, n).total) for n in (size, 10 * size)]
    growth = pairs[1][1].total / pairs[0][1].total
    for n, own, floor in pairs:
        times = f"{own.client * 1e6:10.1f}{own.node * 1e6:10.1f}{own.total * 1e6:11.1f}"
        left, grown = (name, "") if n == size else (f"  n: {counted}", f"{growth:.2f}")
        right = f"  {goal:<4} of {peer_name}, per {unit}" if n == size else ""
        print(f"{left:26}{n:8}{times}{grown:>7}{floor * 1e6:11.1f}{own.total / floor:7.1f}{right}", flush=True)
    return max(own.total / floor for _, own, floor in pairs), growth


def one_run(shapes: list[Shape]) -> list[tuple[float, float]]:
    print(f"{'CPU µs per unit':26}    size    client      node      total growth       peer  ratio  goal")
    with tempfile.TemporaryDirectory() as directory, chdir(directory), ExitStack() as stack:
        b = Bench(stack)
        return [measure(b, shape) for shape in shapes]


def main(pattern: str, runs: int) -> int:
    for name in [name for name in os.environ if name.startswith("OTTLA_") and name != "OTTLA_INTERPRETED"]:
        del os.environ[name]  # they would be settings of the nodes and of the clients
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"A round has taken over {LIMIT_S} s."))
    shapes = [shape for shape in SHAPES if re.search(pattern, shape[0])]
    missed, growing = [], []
    for (name, *_, (peer_name, _), goal), *found in zip(shapes, *(one_run(shapes) for _ in range(runs)), strict=True):
        ratio, growth = map(median, zip(*found, strict=True))
        if round(ratio, 1) > goal:
            missed.append((ratio / goal, f"{name:26}{ratio:8.1f} times {peer_name}; the goal is {goal}"))
        if growth > 1.5:
            growing.append(f"{name} ({growth:.1f})")
    print(f"\n{len(missed)} of {len(shapes)} shapes exceed their goal. Those farthest from it come first:")
    print(*(line for _, line in sorted(missed, reverse=True)), sep="\n")
    print("A unit costs over 1.5 times as much at the large size in:", ", ".join(growing) or "none")
    return 1 if missed else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression for the names of shapes")
    parser.add_argument("--runs", type=int, default=1)
    sys.exit(main(**vars(parser.parse_args())))
