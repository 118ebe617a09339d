"""``python -m tests.chaos failpoints``: a node dies at every named place of the product, one place after the other.

A seed search with random places often meets the common ones, and the rare ones never. Here each place has runs of its
own, on workloads and settings that pass it, until a node has died there. Every run must keep its promises. Before that,
one run of each kind counts the places that it passes.
"""

import argparse
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple
from unittest import mock

import msgspec

from tests.simulation.processes import process_pool
from tests.simulation.world import ignore_logs

from .failpoints import names
from .faults.plan import AT, Act
from .seed_searches import SNAPSHOTS
from .story import Config, Lived, run_seed
from .workloads.remake import RemakeWorkload

SEEDS = 6
"""The number of runs of a kind that passes the place. Each other kind has one."""
SECONDS = 10.0
TRIES = 3
"""The number of attempts in a run to let a node die there."""
FREQUENT_DELETIONS = {"log_retention_check_interval_ms": 500, "log_cleaner_backoff_ms": 500}
KINDS: Mapping[str, Config] = {  # the cheaper first
    "queue": Config(nemeses=("rolling", "kill", "partition")),
    "cut off": Config(nemeses=("comeback", "frozen-view")),
    "meta": Config(workload="meta", settings=SNAPSHOTS, nemeses=("rolling", "kill", "partition", "depose")),
    "observer": Config(observers=1, nemeses=("rolling", "kill")),
    "remake": Config(workload="remake", settings=FREQUENT_DELETIONS, nemeses=("rolling", "kill")),
    "compact": Config(workload="compact", nemeses=("rolling", "kill")),
    "txn": Config(workload="txn", nemeses=("rolling", "kill")),
    "corrupt": Config(nemeses=("corrupt", "torn")),
}


class Death(NamedTuple):
    """``died`` is the number of nodes that died there in ``runs`` runs.

    ``wrong`` names workload and seed of failures.
    """

    place: str
    died: int
    runs: int
    wrong: tuple[str, ...]


def _run(kind: str, seed: int, acts: Sequence[Act] | None = None) -> Lived:
    """Run one seed. Deleted topics bypass the trash, so that their files are deleted within the run."""
    with mock.patch.dict(RemakeWorkload.topic_config, {"file.delete.delay.ms": 0}):
        return run_seed(seed, msgspec.structs.replace(KINDS[kind], seconds=SECONDS), acts)


def survey(kind: str) -> dict[str, int]:
    """Return how often a run of that kind passes each place."""
    return _run(kind, 1).passed


def die_at(place: str, kinds: Mapping[str, int]) -> Death:
    """Run until a node has died at the place. ``kinds`` has the number of runs of each kind, in this order."""
    runs, wrong = 0, []
    for kind, seeds in kinds.items():
        for seed in range(seeds):
            acts = [Act(0, f"failpoint{AT}{place}", seed * TRIES + n, True) for n in range(TRIES)]
            lived = _run(kind, seed, acts)
            runs += 1
            if lived.verdict.valid is False:
                wrong.append(f"{kind} seed {seed}: {'; '.join(lived.verdict.bad_error_types)[:300]}")
            if died := lived.died_at.get(place, 0):
                return Death(place, died, runs, tuple(wrong))
    return Death(place, 0, runs, tuple(wrong))


def kinds_for(place: str, surveys: Mapping[str, Mapping[str, int]]) -> dict[str, int]:
    """Return the kinds of runs, first those that pass the place."""
    passing = [kind for kind in KINDS if surveys[kind].get(place)]
    return dict.fromkeys(passing, SEEDS) | {kind: 1 for kind in KINDS if kind not in passing}


def die_everywhere(arguments: argparse.Namespace) -> int:
    """Return the number of places that were not reached, or had a failed run."""
    places = [place for place in names() if arguments.only in place]
    bad, reached = 0, 0
    for death in _deaths(places, arguments.jobs):
        reached += death.died > 0
        bad += bool(death.wrong)
        verdict = "ok" if death.died and not death.wrong else "WRONG" if death.wrong else "not reached"
        print(f"{verdict:12}{death.place:40}{death.died} died, {death.runs} runs {' '.join(death.wrong)}", flush=True)
    print(f"{reached} of {len(places)} places killed a node; {bad} saw a run that did not hold")
    return bad + len(places) - reached


def _deaths(places: list[str], jobs: int) -> Iterable[Death]:
    with process_pool(jobs, ignore_logs) as pool:
        surveys = dict(zip(KINDS, pool.map(survey, KINDS), strict=True))
        yield from pool.map(_die, [(place, kinds_for(place, surveys)) for place in places])


def _die(work: tuple[str, dict[str, int]]) -> Death:
    return die_at(*work)
