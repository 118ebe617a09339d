"""Age as a dimension of any simulation: days pass in its middle, or one clock is wrong for a while.

A story calls ``pass_time`` in its middle, which does nothing outside a block of ``aging``.

Days pass on the wall clocks only, so a story keeps its deadlines. All expiries have their defaults, but are checked
more often.
"""

import asyncio
from contextlib import ExitStack, contextmanager
from typing import NamedTuple
from unittest import mock

from ottla.broker.cleaning import log_cleaner
from ottla.broker.server import coordinators
from ottla.common import cluster_clock
from tests.helpers.fake_clock import DAY_S, HOUR_S

from . import world
from .invariants import transactions_ended
from .network import host_of
from .patches import EPOCH_S

CHECK_S = 2
SESSIONS_S = 25
"""After this time, the groups of stopped programs are empty."""
WORKER_PREFIX = "m"
"""Members of groups and mirrors have hosts of their own, whose names begin with this."""


class Age(NamedTuple):
    what: str  # "running" or "stopped" programs while the time passes, or the "node" or "worker" with a wrong clock
    seconds: float


DAYS = {f"{days}d-{what}": Age(what, days * DAY_S) for days in (8, 400) for what in ("running", "stopped")}
_SKEWS = {"+3h": 3 * HOUR_S, "-3h": -3 * HOUR_S, "+1y": 365 * DAY_S, "-1y": -365 * DAY_S}
NODE_CLOCKS = {f"node{name}": Age("node", seconds) for name, seconds in _SKEWS.items()}
WORKER_CLOCKS = {f"worker{name}": Age("worker", seconds) for name, seconds in _SKEWS.items()}
AGES = DAYS | NODE_CLOCKS | WORKER_CLOCKS

_due: list[Age] = []


@contextmanager
def aging(name):
    """Give the simulation in the block one of AGES, or none for None."""
    with ExitStack() as stack:
        if name is not None:
            _due.append(AGES[name])
            stack.callback(_due.clear)
            intervals = ("offsets_retention_check_interval_ms", "log_retention_check_interval_ms")
            stack.enter_context(mock.patch.dict(world.DEFAULTS, dict.fromkeys(intervals, CHECK_S * 1000)))
            stack.enter_context(mock.patch.multiple(coordinators, TRANSACTION_SWEEP_S=CHECK_S, SHARE_SWEEP_S=CHECK_S))
        if name in DAYS:
            stack.enter_context(mock.patch.object(cluster_clock, "RETRIES_S", CHECK_S))
            stack.enter_context(mock.patch.dict(world.DEFAULTS, clock_jump_grace_ms=1))  # the days are no wrong clock
        elif name is not None:
            stack.enter_context(mock.patch.object(log_cleaner, "expired_count", _checked(log_cleaner.expired_count)))
        yield


def _checked(expired_count):
    """A workload's checker does not miss a record that was deleted after everybody had read it."""

    def not_early(*arguments, now_ms, **options):
        latest_ms = int((EPOCH_S + asyncio.get_running_loop().time() + HOUR_S) * 1000)  # other faults skew by minutes
        count = expired_count(*arguments, now_ms=now_ms, **options)
        if count > expired_count(*arguments, now_ms=latest_ms, **options):
            raise world.Violation("a wrong clock deletes records")
        return count

    return not_early


def is_due():
    return bool(_due)


async def pass_time(*clusters):
    """Let the days pass. Or set a clock wrong, and correct it some time after this has returned."""
    if not _due:
        return
    age, loop, rng = _due.pop(), clusters[0].loop, world.seeded(clusters[0].seed, "age")
    loop.trace.record("age", *age, shown=True)
    nodes = [host for cluster in clusters for host in cluster.hosts]
    if age.what in ("running", "stopped"):
        await loop.spawn("", _pass_days(clusters, nodes, age))  # the caller may be among the programs that stop
        return
    workers = [host_of(each) for each in loop.running() if each.startswith(WORKER_PREFIX)]
    host = rng.choice(workers if age.what == "worker" and workers else nodes)
    loop.skews_s[host] = age.seconds
    loop.call_later(2 * CHECK_S + rng.uniform(0, 12), loop.skews_s.pop, host, context=loop.context_of(""))
    await asyncio.sleep(2 * CHECK_S)


async def _pass_days(clusters, nodes, age):
    loop = clusters[0].loop
    for cluster in clusters:  # no request is retried for days
        await cluster.until(cluster.in_sync, "whole before the days pass")
        # A node that distrusts its clock already refuses the producers' new timestamps until the majority has agreed.
        for host in [host for host in cluster.hosts if cluster.members[host].skew_s]:
            cluster.skew(host, 0)
    await asyncio.sleep(loop.backlog_s() + CHECK_S)
    stopped = [each for each in loop.running() if host_of(each) not in nodes and age.what == "stopped"]
    for process in stopped:
        loop.stop_process(process)
    if stopped:
        await asyncio.sleep(SESSIONS_S)
        await clusters[0].until(lambda: all(map(transactions_ended, clusters)), "without open transactions", 120)
    loop.passed_s, loop.passed_at_s = age.seconds, loop.now + CHECK_S
    await asyncio.sleep(2 * CHECK_S)
    for process in stopped:
        loop.continue_process(process)
    await asyncio.sleep(CHECK_S)
