"""In a large cluster, a peer's turn comes less often than once in a window. Its last result is no sustained delay."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from ottla.broker.health.peer_probes import IN_TURN, PeerProbes
from ottla.broker.peers.coordinator_messages import ProbeResponse
from ottla.broker.resources.background_tasks import BackgroundTasks
from ottla.raft.controller.evidence import NOTICEABLE_S
from ottla.raft.metadata.image import Broker
from tests.wire.virtual_time import on_virtual_time

NODES, SECONDS = 100, 120
FAST_S, SLOW_S = 0.002, 0.2


def probed(round_trip_s, rack_of=lambda number: None):
    """Return the peers with a sustained delay in each second, and the number of probes of each peer."""
    delayed, probes_of = [], Counter()

    async def send(peer, request):
        probes_of[peer] += 1
        await asyncio.sleep(round_trip_s(peer, probes_of[peer], len(delayed)))
        return ProbeResponse(0)

    async def run():
        clock, tasks = SimpleNamespace(monotonic=asyncio.get_running_loop().time), BackgroundTasks(pytest.fail)
        probes = PeerProbes(0, clock, send, tasks, lambda *_: None, lambda: None)
        brokers = {n: Broker(n, 1, "", "", "host", 1, rack_of(n), False, False, 1) for n in range(NODES)}
        probes.follow(SimpleNamespace(brokers=brokers))
        for _ in range(SECONDS):
            delayed.append({n for n, it in probes.sample().items() if it.round_trip.sustained_s >= NOTICEABLE_S})
            await asyncio.sleep(1)

    on_virtual_time(run())
    return delayed, probes_of


@pytest.mark.parametrize("slow_probe", [2, 3], ids=["the first result", "a later one"])
def test_one_slow_probe_is_no_sustained_delay(slow_probe):
    delayed, probes_of = probed(lambda peer, count, second: SLOW_S if (peer, count) == (7, slow_probe) else FAST_S)
    assert probes_of[7] > slow_probe
    assert not any(delayed)


def test_no_result_of_an_overload_lasts_until_its_peer_has_its_next_turn():
    delayed, _ = probed(lambda peer, count, second: SLOW_S if second < 60 else FAST_S)
    assert len(delayed[60]) > NODES / 2
    assert not any(delayed[72:])


def test_a_slow_link_is_a_sustained_delay():
    delayed, _ = probed(lambda peer, count, second: SLOW_S if peer == 7 else FAST_S)
    assert all(each == {7} for each in delayed[60:])


def test_a_distant_rack_is_not_probed_out_of_turn():
    _, probes_of = probed(lambda peer, count, second: SLOW_S if peer % 2 else FAST_S, lambda number: f"r{number % 2}")
    assert probes_of.total() == IN_TURN * SECONDS
