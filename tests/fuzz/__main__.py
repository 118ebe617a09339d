"""Compares the compiled data path with the interpreted one, on valid and damaged input (targets.py)."""

import argparse
import sys
from contextlib import nullcontext

from .runner import RunFailed, compare, sanitized_build
from .targets import TARGETS


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--asan", action="store_true", help="build a copy with AddressSanitizer, and run that")
    parser.add_argument("--cases", type=int, default=5_000, help="for each target")
    parser.add_argument("--seed", type=int, default=0, help="of the first case; each further case has the next")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.cases)
    try:
        with sanitized_build() if options.asan else nullcontext({}) as environment:
            counts = compare(options.targets, seeds, environment)
    except RunFailed as failure:
        sys.exit(str(failure))
    for name, kinds in counts.items():
        print(f"{name}: equal;", ", ".join(f"{count} {kind}" for kind, count in kinds.most_common()))


if __name__ == "__main__":
    main()
