"""The cost of a request to a leader with two followers, in calls of interpreted functions.

Compiled functions are not counted. So in that form the limits show that the path does not leave the compiled modules.
"""

import asyncio
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from ottla.client.testing import cluster
from ottla.common.compiled import IS_COMPILED

from ..small_quorum import a_batch
from .both_paths import Paths, create, fetch, produce
from .node import Raw

pytestmark = pytest.mark.slow

REQUESTS = 50
PACKAGES = ("ottla.broker", "ottla.log", "ottla.protocol", "ottla.wire")


@pytest.fixture(scope="module")
def servers():
    with cluster(3, kafka=True, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as running:
        yield running


def calls_of(paths, raw, requests):
    """Return the calls of the cheapest request, which did not coincide with periodic work."""
    calls, counts = Counter(), []

    def profile(frame, event, _):
        if event == "call" and frame.f_globals["__name__"].startswith(PACKAGES):
            calls[frame.f_code.co_qualname] += 1

    async def set_profile(function):
        sys.setprofile(function)

    for request in requests:
        calls.clear()
        asyncio.run_coroutine_threadsafe(set_profile(profile), paths.loop).result()
        try:
            raw.ask(request)
        finally:
            asyncio.run_coroutine_threadsafe(set_profile(None), paths.loop).result()
        counts.append(calls.copy())
    return min(counts, key=Counter.total)


@pytest.mark.parametrize(("flush", "calls_max"), [("os", 160), ("ack", 195)])
def test_a_produce_and_a_fetch_take_few_calls(servers, monkeypatch, flush, calls_max):
    topic_id, paths = create(servers, flush, config={"flush": flush}), Paths(monkeypatch)
    with ExitStack() as stack:
        connections = [stack.enter_context(Raw(address)) for address in servers.kafka_servers]
        first = produce(flush, a_batch())
        raw = next(each for each in connections if not each.ask(first).responses[0].partition_responses[0].error_code)
        produces = (produce(flush, a_batch(producer=(7, 0, number))) for number in range(REQUESTS))
        assert calls_of(paths, raw, produces).total() <= (0 if IS_COMPILED else calls_max)
        last = fetch(topic_id, {"fetch_offset": REQUESTS})
        assert raw.ask(last).responses[0].partitions[0].records
        assert calls_of(paths, raw, [last] * REQUESTS).total() <= (0 if IS_COMPILED else 64)
