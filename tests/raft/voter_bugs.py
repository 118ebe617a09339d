"""Searches seeds for the bugs of tests/raft/planted/: in changes of the voters, upgrades, recoveries, backups and
damaged logs.

    python -m tests.raft.voter_bugs [--record] [NAME ...]

A catch is a seed that fails with the bug and holds without it. A seed search ends after five catches or 200 seeds. Its
median is that of the numbers of seeds from one catch to the next. ``--record`` writes the results into caught.json,
whose seeds the tests try first. That saves time when a change of the product or of a history moves a catch to another
seed.
"""

import argparse
import functools
import json
import statistics
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.simulation.world import ignore_logs

from .planted import BUGS

SEEDS = 200
CATCHES = 5
QUICK_MEDIAN = 20
RECORDED = Path(__file__).parent / "planted" / "caught.json"


class Caught(NamedTuple):
    """The first seed that catches a bug, and the median number of seeds for a catch."""

    seed: int
    median: float


def _failure(history: Callable[[int], object], seed: int) -> str | None:
    try:
        history(seed)
    except Exception as found:
        return f"{type(found).__name__}: {found}"
    return None


failure_without_bug = functools.cache(_failure)


def failure_with(name: str, seed: int) -> str | None:
    """Return how a seed fails with a bug, or None if it holds."""
    with BUGS[name].plant():
        return _failure(BUGS[name].history, seed)


def recorded() -> dict[str, Caught]:
    """Return the results of the last recorded seed searches. A bug that was not caught is missing."""
    return {name: Caught(*found) for name, found in json.loads(RECORDED.read_text()).items()}


def seed_search(name: str) -> tuple[Caught, str] | None:
    """Return the catches of a bug and the failure of the first one, or None if there is none."""
    catches: dict[int, str] = {}
    for seed in range(SEEDS):
        failure = failure_with(name, seed)
        if failure is not None and failure_without_bug(BUGS[name].history, seed) is None:
            catches[seed] = failure
        if len(catches) == CATCHES:
            break
    if not catches:
        return None
    seeds = list(catches)
    gaps = [after - before for before, after in zip([-1, *seeds], seeds, strict=False)]
    if len(seeds) < CATCHES:
        gaps.append(SEEDS - seeds[-1])  # the next catch is at least so far away
    return Caught(seeds[0], statistics.median(gaps)), catches[seeds[0]]


def _record(results: dict[str, Caught | None]) -> None:
    known = {**recorded(), **results}
    lines = [f'  "{name}": [{found.seed}, {found.median:g}]' for name in BUGS if (found := known.get(name))]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main() -> int:
    """Return 1 if a bug was not caught."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="hunt only these bugs")
    parser.add_argument("--record", action="store_true", help="write the results into caught.json")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in BUGS]:
        parser.error(f"there is no bug {unknown[0]}; the bugs are {', '.join(BUGS)}")
    ignore_logs()
    results: dict[str, Caught | None] = {}
    for name in arguments.names or BUGS:
        found, failure = seed_search(name) or (None, "")
        results[name] = found
        reported = "NOT CAUGHT" if found is None else f"seed {found.seed:3}, median {found.median:4g}"
        print(f"{name:31} {reported:21}  {BUGS[name].rule}\n{'':54} {failure[:150]}".rstrip(), flush=True)
    caught = [found for found in results.values() if found is not None]
    quick = sum(found.median <= QUICK_MEDIAN for found in caught)
    print(f"{len(caught)} of {len(results)} bugs are caught, {quick} with a median of at most {QUICK_MEDIAN} seeds")
    if arguments.record:
        _record(results)
    return int(len(caught) < len(results))


if __name__ == "__main__":
    raise SystemExit(main())
