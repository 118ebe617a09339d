"""Runs a simulated fault test as a case of the search."""

from tests.chaos import story as chaos
from tests.chaos.commands import default_kinds, replay_command

from .inconclusive import require_coverage


def config(workload, faults="", seconds=30, **options):
    kinds = tuple(faults.split(",")) if faults else default_kinds(workload)
    return chaos.Config(workload=workload, nemeses=kinds, seconds=seconds, **options)


def judge(seed, setup):
    verdict, history = chaos.run_seed(seed, setup).verdict, replay_command(seed, setup)
    assert verdict.valid is not False, f"{verdict.bad_error_types}: {str(verdict.errors)[:2000]}\nhistory: {history}"
    require_coverage(verdict.valid is True, verdict.invalid_because)
