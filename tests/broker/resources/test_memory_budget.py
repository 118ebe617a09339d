"""Reservations wait in turn, no kind of client stops the others, and slow clients lose what others wait for."""

import asyncio
import random
from unittest import mock

import pytest
from structlog.testing import capture_logs

from ottla.broker.api.fetch import PASS_BYTES, WOKEN_MIN, FetchPacer
from ottla.broker.resources import memory_budget
from ottla.broker.resources.memory_budget import RESPONSE_BYTES_MIN, SLOW_CHECKS, MemoryBudget, Reservation

MB = 1 << 20


def held(budget: MemoryBudget, size: int, purpose="incomplete_requests", client=None) -> Reservation:
    reservation = budget.reservation(purpose)
    reservation.hold(size)
    reservation.depend_on(client)
    return reservation


def metric(budget: MemoryBudget, name: str) -> float:
    return sum(sample.value for family in budget.collect() for sample in family.samples if sample.name == name)


async def test_reservations_are_granted_in_their_order() -> None:
    budget, granted = MemoryBudget(16 * MB), []
    first = held(budget, 3 * MB)
    waiting = [budget.reservation("incomplete_requests", lambda n=n: granted.append(n)) for n in range(3)]
    assert [each.reserve(size) for each, size in zip(waiting, (3 * MB, MB, MB), strict=True)] == [False] * 3
    assert (budget.is_tight, metric(budget, "ottla_inflight_waiting")) == (True, 3)
    first.release()
    await asyncio.sleep(0)
    assert (granted, budget.used) == ([0, 1], 4 * MB)


async def test_other_sizes_and_purposes_do_not_wait_behind_a_full_queue() -> None:
    budget = MemoryBudget(64 * MB)
    held(budget, 25 * MB)
    assert not budget.reservation("incomplete_requests").reserve(25 * MB)
    for purpose, size in (("incomplete_requests", MB), ("incomplete_requests", 20_000), ("handlers", 5 * MB)):
        assert all(budget.reservation(purpose).reserve(size) for _ in range(2))
    assert not budget.full


async def test_an_empty_queue_grants_more_than_the_whole_budget() -> None:
    budget = MemoryBudget(MB)
    held(budget, 2 * MB)
    with budget.reservation("handlers") as reservation:
        await reservation.acquire(30 * MB)
        assert budget.full


async def test_a_cancelled_wait_lets_the_next_one_in() -> None:
    budget = MemoryBudget(16 * MB)
    held(budget, 3 * MB)
    large, small = (asyncio.create_task(budget.reservation("incomplete_requests").acquire(n * MB)) for n in (2, 1))
    await asyncio.sleep(0)
    large.cancel()
    await small
    assert budget.used == 4 * MB


async def test_unsent_responses_make_the_next_ones_smaller() -> None:
    budget, sizes = MemoryBudget(64 * MB), []
    for size in (0, 10 * MB, 16 * MB):
        with held(budget, size, "responses"):
            sizes.append(budget.response_bytes_max())
    assert sizes == [16 * MB, 6 * MB, RESPONSE_BYTES_MIN]


async def test_connections_count_but_never_fill_the_budget() -> None:
    budget = MemoryBudget(MB)
    budget.count_connection(1, has_tls=True)
    assert budget.used == memory_budget.TLS_CONNECTION_BYTES
    for change in (1, -1):
        for _ in range(1000):
            budget.count_connection(change, has_tls=False)
        assert not budget.full
    assert budget.used == memory_budget.TLS_CONNECTION_BYTES


@pytest.mark.parametrize(
    ("others_wait", "bytes_per_check", "is_disconnected"), [(0, 0, 0), (1, 0, 1), (1, 10_000, 1), (1, 150_000, 0)]
)
async def test_a_slow_client_is_disconnected_only_while_others_wait(
    others_wait: int, bytes_per_check: int, is_disconnected: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    budget, client, traffic = MemoryBudget(16 * MB), mock.Mock(), [0]
    monkeypatch.setattr(memory_budget, "traffic_of", lambda transport: traffic)
    held(budget, 3 * MB, client=client)
    other = budget.reservation("incomplete_requests")
    if others_wait:
        other.reserve(2 * MB)
    with capture_logs() as logs:
        for _ in range(2 * SLOW_CHECKS + 1):
            traffic[0] += bytes_per_check
            budget._check()
    assert client.abort.call_count == metric(budget, "ottla_inflight_disconnects_total") == len(logs) == is_disconnected
    assert other.size == 2 * MB * is_disconnected


async def test_unsent_responses_far_above_their_share_lose_the_oldest_at_once() -> None:
    budget, clients = MemoryBudget(256 * MB), [mock.Mock() for _ in range(40)]
    for client in clients:
        held(budget, 4 * MB, "responses", client)
    assert [client.abort.call_count for client in clients] == [1] * 8 + [0] * 32


@pytest.mark.parametrize("seed", range(5))
async def test_every_request_ends_and_nothing_stays_counted(seed: int) -> None:
    rng, budget, peak = random.Random(seed), MemoryBudget(64 * MB), 0

    async def request() -> None:
        nonlocal peak
        with budget.reservation("incomplete_requests") as body, budget.reservation("handlers") as work:
            for reservation in (body, work):
                await reservation.acquire(rng.choice((20_000, MB, 3 * MB, 5 * MB)))
                peak = max(peak, budget.used)
                for _ in range(rng.randrange(5)):
                    await asyncio.sleep(0)

    tasks = [asyncio.create_task(request()) for _ in range(300)]
    for task in rng.sample(tasks, 50):
        await asyncio.sleep(0)
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert (budget.used, budget.is_tight, 32 * MB < peak < 72 * MB) == (0, False, True)


async def test_large_fetches_are_spread_over_passes_of_the_event_loop() -> None:
    pacer, passes, served = FetchPacer(MemoryBudget(MB)), 0, []

    async def fetch(number: int) -> None:
        if pacer.is_busy:
            await pacer.wait()
        pacer.count(1, PASS_BYTES // WOKEN_MIN)
        served.append((number, passes))

    tasks = [asyncio.create_task(fetch(number)) for number in range(100)]
    while pacer.is_busy or not all(task.done() for task in tasks):
        passes += 1
        await asyncio.sleep(0)
    numbers, served_in = zip(*served, strict=True)
    assert list(numbers) == list(range(100))
    assert max(map(served_in.count, served_in)) == WOKEN_MIN
