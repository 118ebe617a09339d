"""``python -m tests.chaos bugs`` checks that the fault injection finds the bugs that are planted for it.

Each bug of tests.simulation.planted is searched for over seeds, in runs of the kind that tests.chaos.seed_searches
names, until one fails that passes without the bug. Bugs that no seed catches show the gaps of the faults.
"""

import argparse
import json
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.simulation.planted import BUGS
from tests.simulation.processes import process_pool
from tests.simulation.world import ignore_logs

from .bug_table import list_of
from .directed import mistakes_of
from .seed_searches import SEARCHES
from .story import ENDS_ONLY, Lived, run_seed

SEEDS_MAX = 200
OFFSETS = (0, 1000, 2000)
"""The first seeds of the seed searches whose median is printed."""


class Catch(NamedTuple):
    """The result of a seed search. ``seed`` is None if the bug was not caught, and ``tried`` is the number of seeds."""

    bug: str
    seed: int | None
    found_by: str
    tried: int
    cpu_s: float
    alarms: tuple[int, ...] = ()  # seeds on which the code without the bug fails as well


def seed_search(bug: str, seeds: Iterable[int]) -> Catch:
    """Return the first seed that catches the bug: its run fails, and the same run without the bug does not."""
    began, alarms, tried = time.process_time(), [], 0
    for tried, seed in enumerate(seeds, start=1):
        found_by = _found(run_seed(seed, SEARCHES[bug].config(bug)))
        if not found_by:
            continue
        clean = run_seed(seed, SEARCHES[bug].config(None)).verdict.valid
        if clean is True:
            return Catch(bug, seed, found_by, tried, time.process_time() - began, tuple(alarms))
        if clean is False:
            alarms.append(seed)
    return Catch(bug, None, "", tried, time.process_time() - began, tuple(alarms))


INVARIANTS = {
    "the newer began at": "leader completeness",
    "may lead and lacks": "ISR completeness",
    "Raft term": "one leader in a term",
    "is led by": "one leader in an epoch",
    "as latest, and epoch": "latest offset",
    "has two results": "one result for a request",
    "has not applied its fencing": "unfenced once it knows",
    "fenced and in the ISR": "no fenced member of the ISR",
    "led from outside the ISR": "the leader is in the ISR",
    "a drained broker leads": "a drained broker leads nothing",
    "an ELR beside an ISR": "no ELR beside a full ISR",
    "differs from another node's": "equal images",
    "roles of an older image": "roles follow the image",
    "offsets disorderly": "offsets in order",
    "counts in another": "a fetch counts in its epoch",
    "high watermark fell": "the high watermark never falls",
    "replicas differ below": "equal logs",
    "producers are not": "producers as the log has them",
    "aborted transactions are not": "aborted transactions as the log has them",
    "not without open transactions": "every transaction ends",
    "ended by itself": "no node ends by itself",
    "not whole": "whole again in time",
    "not ready": "whole again in time",
    "unheard": "no unheard error",
}
"""Parts of the messages of Violations, and their names in the table."""


def _found(lived: Lived) -> str:
    """Return the findings that make a run bad, without mere consequences of others. An empty text means none."""
    if lived.verdict.valid is not False:
        return ""
    named = list(map(_named, lived.verdict.bad_error_types))
    return ", ".join([name for name in named if name not in ENDS_ONLY] or named)


def _named(finding: str) -> str:
    return next((name for words, name in INVARIANTS.items() if words in finding), finding[:80])


def search_some(work: tuple[str, tuple[int, int], int]) -> list[Catch]:
    """Run the seed search over ``seeds``, and as many over others as the median needs."""
    bug, (first, end), searches = work
    catches = [seed_search(bug, range(first, end))]
    if catches[0].seed is not None:
        catches += [seed_search(bug, range(offset, offset + end - first)) for offset in OFFSETS[1:searches]]
    return catches


class Again(NamedTuple):
    """The recorded catch, run again.

    ``wrong`` has a sentence for each mistake. There is none if only the run with the bug fails, and is repeatable.
    """

    seed: int | None
    found_by: str
    wrong: list[str]


def again(bug: str, *, twice: bool = True) -> Again:
    """Run the recorded catch, and the same seed or directed test without the bug.

    Any change of the product's timing changes what a seed does. If the recorded one misses the bug, others are tried.
    """
    recorded, wrong = SEARCHES[bug], []
    if recorded.test:
        return Again(None, recorded.test, mistakes_of(recorded.test, bug))
    assert recorded.seed is not None
    for seed in dict.fromkeys([recorded.seed, *range(SEEDS_MAX)]):
        first = run_seed(seed, recorded.config(bug))
        if not (found_by := _found(first)):
            continue
        clean = run_seed(seed, recorded.config(None)).verdict
        if clean.valid is False:
            wrong.append(f"the clean build fails seed {seed}: {clean.bad_error_types}")
        elif clean.valid is not True:  # an invalid run proves nothing
            continue
        if twice and run_seed(seed, recorded.config(bug)).digest != first.digest:
            wrong.append(f"seed {seed} gave two different runs")
        return Again(seed, found_by, wrong)
    return Again(None, "", [f"no seed below {SEEDS_MAX} catches it any more"])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("--only", default="", help="these bugs, by comma")
    parser.add_argument("--seeds", default=f"0:{SEEDS_MAX}", help="FIRST:END, at most so many each")
    parser.add_argument(
        "--searches", type=int, default=1, choices=(1, 2, 3), help="from so many first seeds, for a median"
    )
    parser.add_argument("--recorded", action="store_true", help="run the recorded catches again, and the clean build")
    parser.add_argument("--twice", action="store_true", help="with --recorded: check that each catch repeats exactly")
    parser.add_argument("--list", action="store_true", help="print the rule that each bug breaks, and nothing else")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--results", type=Path, help="append each bug's catches to this file, as JSON")
    parser.set_defaults(act=main)


def main(arguments: argparse.Namespace) -> int:
    """Return the number of bugs that were not caught, although they should have been."""
    names = arguments.only.split(",") if arguments.only else list(BUGS)
    if unknown := sorted(set(names) - set(BUGS)):
        raise SystemExit(f"there is no bug {', '.join(unknown)}; there are {', '.join(BUGS)}")
    if arguments.list:
        print(list_of(names))
        return 0
    if arguments.recorded:
        return _rerun([name for name in names if SEARCHES[name].is_caught], arguments.jobs, twice=arguments.twice)
    return _search_all(names, arguments)


def _rerun(names: list[str], jobs: int, *, twice: bool) -> int:
    failed = 0
    for name, (seed, found_by, wrong) in zip(names, _over(partial(again, twice=twice), names, jobs), strict=True):
        failed += bool(wrong)
        moved = "" if seed in (None, SEARCHES[name].seed) else f"(now seed {seed}) "
        print(f"{'FAIL' if wrong else 'ok  '} {name:30} {moved}{found_by} {'; '.join(wrong)}", flush=True)
    print(f"{len(names) - failed} recorded catches held, {failed} did not")
    return failed


def _search_all(names: list[str], arguments: argparse.Namespace) -> int:
    first, _, end = arguments.seeds.partition(":")
    seeds, caught = (int(first), int(end) if end else int(first) + 1), 0
    for catches in _over(search_some, [(name, seeds, arguments.searches) for name in names], arguments.jobs):
        caught += catches[0].seed is not None
        _tell(catches)
        if arguments.results is not None:
            with arguments.results.open("a") as file:
                file.write(json.dumps([catch._asdict() for catch in catches]) + "\n")
    print(f"{caught} of {len(names)} bugs caught")
    return len(names) - caught


def _over[T, R](work: Callable[[T], R], over: list[T], jobs: int) -> Iterator[R]:
    if jobs == 1:
        yield from map(work, over)
        return
    with process_pool(jobs, ignore_logs, tasks_each=1) as pool:
        yield from pool.map(work, over)


def _tell(catches: list[Catch]) -> None:
    first, cpu_s = catches[0], sum(catch.cpu_s for catch in catches)
    if first.seed is None:
        print(f"{first.bug:30} NOT CAUGHT in {first.tried} seeds, {cpu_s:.0f} CPU s")
    else:
        middle = median(catch.tried for catch in catches)
        print(
            f"{first.bug:30} seed {first.seed:3}, median {middle:g}, {cpu_s:.0f} CPU s: {first.found_by[:150]}",
            flush=True,
        )
    for seed in [seed for catch in catches for seed in catch.alarms]:
        print(f"     the clean build fails seed {seed}, too")
