"""The rate of a share group holds for all leaders together. Time is simulated."""

import asyncio
from collections import Counter
from contextlib import closing

import pytest

from ottla.broker.errors import ApiError
from ottla.broker.peers.coordinator_messages import ReserveSlotRequest
from ottla.broker.resources.background_tasks import BackgroundTasks
from ottla.broker.share.delivery_rate import Permits, RateSchedule
from ottla.protocol.error_codes import ErrorCode
from tests.simulation.loop import SimulatedLoop


class Leaders:
    """Share partitions, by leader and name, that deliver whatever they are permitted."""

    def __init__(self, rate):
        self.rate, self.schedule, self.is_reachable = rate, RateSchedule(), True
        self.delivered, self.permits = Counter(), {}
        self.tasks = BackgroundTasks(pytest.fail)

    def monotonic(self):
        return asyncio.get_running_loop().time()

    async def reserve(self, request):
        await asyncio.sleep(0.002)
        if not self.is_reachable:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "down")
        return self.schedule.reserve(request, self.monotonic())

    def of(self, leader):
        return self.permits.setdefault(leader, Permits("g", self.rate, self.reserve, self, self.tasks))

    def work(self, leader, name):
        permits = self.of(leader)

        def deliver():
            while permits.are_available(deliver):
                self.delivered[name] += permits.left
                permits.left = 0

        deliver()


def run_at_rate(rate, scenario):
    async def main():
        leaders = Leaders(rate)
        await scenario(leaders)
        await leaders.tasks.stop()

    with closing(SimulatedLoop(0)) as loop:
        loop.run_until_complete(main())


@pytest.mark.parametrize("rate", [0.5, 30, 5_000])
@pytest.mark.parametrize("partitions", [{"a": 1}, {"a": 1, "b": 1, "c": 2}], ids=["alone", "together"])
def test_busy_leaders_share_the_whole_rate(rate, partitions):
    async def scenario(leaders):
        for name, leader in partitions.items():
            leaders.work(leader, name)
        await asyncio.sleep(100)
        assert leaders.delivered.total() == pytest.approx(100 * rate, rel=0.03)
        assert min(leaders.delivered[name] for name in partitions) > 20 * rate

    run_at_rate(rate, scenario)


def test_unused_permits_expire():
    async def scenario(leaders):
        assert not leaders.of(1).are_available(lambda: None)
        await asyncio.sleep(0.5)
        assert leaders.of(1).are_available(lambda: None)
        await asyncio.sleep(1)
        assert not leaders.of(1).are_available(lambda: None)

    run_at_rate(100, scenario)


def test_nothing_is_delivered_while_the_schedule_is_unreachable():
    async def scenario(leaders):
        leaders.is_reachable = False
        leaders.work(1, "a")
        await asyncio.sleep(10)
        assert not leaders.delivered
        leaders.is_reachable = True
        await asyncio.sleep(10)
        assert 90 <= leaders.delivered["a"] <= 100

    run_at_rate(10, scenario)


def test_a_higher_rate_does_not_wait_for_the_slots_of_the_old_one():
    schedule = RateSchedule()
    assert [schedule.reserve(ReserveSlotRequest("g", 0.001), 0).wait_s for _ in range(2)] == [0, 1_000]
    assert schedule.reserve(ReserveSlotRequest("g", 10), 0).wait_s == 0.1
