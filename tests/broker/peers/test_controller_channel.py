"""A broker's connection to the controller: every command gets one outcome, in spite of lost links and leaders."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from ottla.broker.network.node_connections import ControlStream
from ottla.broker.peers import controller_channel
from ottla.broker.peers.controller_channel import ControllerChannel, ControllerUnavailable, LinkLost
from ottla.broker.replication.alter_partition_manager import AlterPartitionManager
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.model import BrokerEpoch
from ottla.protocol.fetch import FetchPartition, ReplicaFetchRequest
from ottla.raft.controller.interfaces import SubmitOutcome, Submitted
from ottla.raft.controller.sessions import Heartbeat, HeartbeatResult
from ottla.raft.metadata.commands import AllocateProducerIds, Command
from ottla.raft.metadata.image import RESULT_WINDOW
from ottla.raft.metadata.results import Done, Refused, encode_result
from ottla.raft.peers.feature_levels import KNOWN

from ...simulation.loop import SimulatedLoop
from ..small_quorum import TOPIC, A, B, C, HandClock, OneBroker, SmallQuorum, a_batch

OK = Submitted(SubmitOutcome.OK, None, 9, encode_result(Done()))
UNKNOWN = Submitted(SubmitOutcome.UNKNOWN, None)
BODY = AllocateProducerIds(1)
READ_INDEX = 33


class FakeLink:
    """Answers with the responses that the test has queued, and otherwise waits."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.asked: list[Command] = []
        self.replies: list[Submitted | Exception] = []
        self.gate = asyncio.Event()
        self.response: HeartbeatResult | None = HeartbeatResult(True, None, 5, False, False)
        self.beats: list[Heartbeat] = []
        self.closed = asyncio.Event()
        self.barriers: list[int | Exception | None] = []

    async def barrier(self) -> int | None:
        index = self.barriers.pop(0)
        if isinstance(index, Exception):
            raise index
        return index

    async def read_index(self) -> int | None:
        return READ_INDEX

    async def submit(self, command: Command) -> Submitted:
        self.asked.append(command)
        if not self.replies:
            waiters = [asyncio.ensure_future(self.gate.wait()), asyncio.ensure_future(self.closed.wait())]
            await asyncio.wait(waiters, return_when=asyncio.FIRST_COMPLETED)
            for waiter in waiters:
                waiter.cancel()
            if self.closed.is_set():
                raise LinkLost("closed")
            return OK
        reply = self.replies.pop(0)
        if isinstance(reply, Exception):
            raise reply
        return reply

    def moved_at_s(self) -> float:
        return float("-inf")

    async def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        self.beats.append(beat)
        if self.response is None:
            await self.closed.wait()
            raise LinkLost("closed")
        return self.response

    def close(self) -> None:
        self.closed.set()


class Controllers:
    def __init__(self) -> None:
        self.leader: int | None = 1
        self.links: list[FakeLink] = []
        self.script: list[Submitted | Exception] = []
        self.barriers: list[int | Exception | None] = []

    async def dial(self, node: int) -> FakeLink:
        link = FakeLink(node)
        link.barriers = self.barriers
        link.replies = self.script
        self.links.append(link)
        return link


@pytest.fixture
def controllers(monkeypatch) -> Controllers:
    monkeypatch.setattr(controller_channel, "RETRY_S", 0)
    return Controllers()


@pytest.fixture
async def channel(controllers):
    channel = ControllerChannel(
        local=A, leader=lambda: controllers.leader, dial=controllers.dial, clock=HandClock(), heartbeat_s=0.005
    )
    channel.registered(BrokerEpoch(3))
    yield channel
    await channel.close()


async def turns(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def sequences(link: FakeLink) -> list[int]:
    return [command.requester.sequence for command in link.asked]


async def test_an_unknown_outcome_is_asked_again_with_the_same_sequence(channel, controllers):
    controllers.script += [UNKNOWN, LinkLost("broke"), Submitted(SubmitOutcome.FAILED, None, reason="QUEUE_FULL"), OK]
    assert await channel.submit(BODY) == (Done(), 9)
    first, second = controllers.links
    assert sequences(first) + sequences(second) == [0, 0, 0, 0]
    assert first.closed.is_set()
    controllers.script.append(OK)
    await channel.submit(BODY)
    assert sequences(second)[-1] == 1


class CountingEvent(asyncio.Event):
    """Counts how often a task begins to wait."""

    waits = 0

    async def wait(self) -> bool:
        self.waits += 1
        return await super().wait()


async def test_a_result_wakes_one_of_the_waiting_commands_and_not_all(channel, controllers, monkeypatch):
    controllers.script.append(OK)
    await channel.submit(BODY)
    (link,) = controllers.links
    responses = asyncio.Semaphore(0)
    monkeypatch.setattr(link.gate, "wait", responses.acquire)
    resolved = CountingEvent()
    monkeypatch.setattr(channel, "_resolved", resolved)
    count = 2 * RESULT_WINDOW
    asking = [asyncio.create_task(channel.submit(BODY)) for _ in range(count)]
    for _ in range(count):
        await turns(10)
        responses.release()
    await asyncio.gather(*asking)
    assert sequences(link) == list(range(count + 1))
    assert 0 < resolved.waits <= count


async def test_a_redirect_is_followed_with_the_same_sequence(channel, controllers):
    controllers.script.append(Submitted(SubmitOutcome.NOT_CONTROLLER, 2))
    asking = asyncio.create_task(channel.submit(BODY))
    while not controllers.links or not controllers.links[-1].closed.is_set():
        await asyncio.sleep(0)
    controllers.leader = 2
    controllers.script.append(OK)
    await asking
    assert controllers.links[-1].node == 2
    assert sequences(controllers.links[-1]) == [0]


async def test_only_an_active_controller_reports_the_current_offset(channel, controllers):
    controllers.barriers += [None, LinkLost("broke"), 7]
    assert await channel.barrier(5) == 7
    assert [link.closed.is_set() for link in controllers.links] == [True, False]
    controllers.leader = None
    controllers.barriers.append(LinkLost("the leader is gone"))
    with pytest.raises(ControllerUnavailable):
        await channel.barrier(0.01)


async def test_a_read_index_needs_no_barrier(channel, controllers):
    controllers.barriers += [8]
    assert await channel.read_index(5) == READ_INDEX
    assert await channel.barrier(5) == 8


async def test_barriers_do_not_crowd_the_control_stream(channel, controllers):
    under_way, most, gate = 0, 0, asyncio.Event()

    class Slow(FakeLink):
        async def barrier(self) -> int | None:
            nonlocal under_way, most
            under_way += 1
            most = max(most, under_way)
            await gate.wait()
            under_way -= 1
            return 7

    async def dial(node: int) -> FakeLink:
        return Slow(node)

    channel._dial = dial
    asking = [asyncio.create_task(channel.barrier(60)) for _ in range(ControlStream.requests_max)]
    await turns(20)
    assert most <= ControlStream.requests_max - RESULT_WINDOW, "there is room for every command"
    gate.set()
    assert await asyncio.gather(*asking) == [7] * ControlStream.requests_max


async def test_no_leader_is_waited_for(channel, controllers):
    controllers.leader = None
    asking = asyncio.create_task(channel.submit(BODY))
    await turns()
    assert controllers.links == []
    controllers.leader = 2
    controllers.script.append(OK)
    await asking


async def test_a_removed_voter_still_reaches_the_controller(channel, controllers):
    """The quorum's leader sends it nothing any more, so it knows of no leader."""
    beating = asyncio.create_task(channel.beat_forever(lambda: 0))
    while not controllers.links:
        await asyncio.sleep(0)
    controllers.leader = None
    (link,) = controllers.links
    before = len(link.beats)
    async with asyncio.timeout(20):
        while len(link.beats) < before + 3:
            await asyncio.sleep(0)
        link.response = HeartbeatResult(False, None, 5, False, False)  # the controller has changed
        await link.closed.wait()
    assert controllers.links == [link]
    beating.cancel()


async def test_a_new_leader_is_followed_though_the_last_one_still_responds(channel, controllers):
    """A leader that is cut off from the quorum does not know yet that it leads no more."""
    beating = asyncio.create_task(channel.beat_forever(lambda: 0))
    while not controllers.links:
        await asyncio.sleep(0)
    controllers.leader = 2
    async with asyncio.timeout(20):
        await controllers.links[0].closed.wait()
        while len(controllers.links) < 2:
            await asyncio.sleep(0)
    assert [link.node for link in controllers.links] == [1, 2]
    beating.cancel()


async def test_the_window_of_results_is_never_overrun(channel, controllers):
    asking = [asyncio.create_task(channel.submit(BODY)) for _ in range(RESULT_WINDOW + 40)]
    await turns(20)
    (link,) = controllers.links
    assert sorted(sequences(link)) == list(range(RESULT_WINDOW)), "the first is not resolved yet"
    link.gate.set()
    await asyncio.gather(*asking)
    assert sorted(sequences(link)) == list(range(RESULT_WINDOW + 40))


async def test_one_old_sequence_holds_the_window(channel, controllers):
    stuck = asyncio.create_task(channel.submit(BODY))
    await turns()
    controllers.script += [OK] * (RESULT_WINDOW - 1)
    for _ in range(RESULT_WINDOW - 1):
        await channel.submit(BODY)
    controllers.script.append(OK)
    late = asyncio.create_task(channel.submit(BODY))
    await turns()
    assert not late.done()
    assert max(sequences(controllers.links[0])) == RESULT_WINDOW - 1
    controllers.links[0].gate.set()
    await stuck
    await late


async def test_a_callers_time_out_leaves_the_command_running(channel, controllers):
    with pytest.raises(ControllerUnavailable):
        await channel.submit(BODY, timeout_s=0)
    await turns()
    (link,) = controllers.links
    assert channel._unresolved == {0}
    link.gate.set()
    await turns()
    assert channel._unresolved == set()
    assert channel._tasks == set()
    assert channel._limited == set()


async def test_given_up_commands_do_not_pile_up(channel, controllers, monkeypatch):
    monkeypatch.setattr(controller_channel, "COMMANDS_MAX", 3)
    for _ in range(10):
        with pytest.raises(ControllerUnavailable):
            await channel.submit(BODY, timeout_s=0)
    assert len(channel._tasks) == 3
    leaders = asyncio.create_task(channel.submit(BODY))  # the caller limits the time of a command without a time-out
    await turns()
    assert len(channel._tasks) == 4
    controllers.links[0].gate.set()
    await leaders


async def test_too_large_is_refused_and_not_tried_again(channel, controllers):
    controllers.script.append(Submitted(SubmitOutcome.FAILED, None, reason="COMMAND_TOO_LARGE"))
    result, _ = await channel.submit(BODY)
    assert isinstance(result, Refused)
    assert result.code == "INVALID_REQUEST"


async def test_a_controller_that_hangs_is_left_well_within_a_session(channel, controllers):
    beating = asyncio.create_task(channel.beat_forever(lambda: 7))
    while not controllers.links or not controllers.links[0].beats:
        await asyncio.sleep(0)
    controllers.links[0].response = None  # it sends no more answers, but its socket stays open
    asked = len(controllers.links[0].beats)
    while len(controllers.links[0].beats) == asked:
        await asyncio.sleep(0)
    controllers.leader = 2
    await asyncio.wait_for(controllers.links[0].closed.wait(), 10)
    while len(controllers.links) < 2 or not controllers.links[1].beats:
        await asyncio.sleep(0)
    assert controllers.links[1].node == 2
    assert controllers.links[1].beats[0] == Heartbeat(A, BrokerEpoch(3), 7, levels=KNOWN)
    beating.cancel()
    await asyncio.gather(beating, return_exceptions=True)


async def test_an_inactive_controller_is_dialled_again(channel, controllers):
    asking = asyncio.create_task(channel.commit_index())
    assert await asking == 5
    controllers.links[0].response = HeartbeatResult(False, 2, 5, False, False)
    await channel._beat(1)
    assert controllers.links[0].closed.is_set()


class SlowChannel:
    """Delays an ISR change until the test allows it."""

    def __init__(self) -> None:
        self.bodies: list[object] = []
        self.outcome: asyncio.Future = asyncio.get_running_loop().create_future()

    async def submit(self, body, timeout_s=None, *, change_id=None):
        self.bodies.append(body)
        return await asyncio.shield(self.outcome)


async def test_an_isr_change_names_the_epochs_it_was_decided_in():
    """An image may arrive between the decision and its sending. Then the compare-and-set must fail."""
    quorum = SmallQuorum(A, B, C)
    quorum.create("t", TOPIC, A, B, C)
    broker = OneBroker(quorum)
    await broker.start()
    sessions = [ReplicaSession(b, quorum.epochs[b], broker.manager.find, broker.clock) for b in (B, C)]
    broker.clock.seconds += 6
    sessions[0].receive(ReplicaFetchRequest(0, 1, (FetchPartition(TOPIC, 0, 0, broker.replica().leader_epoch),)))
    channel = SlowChannel()

    async def applied(index: int) -> None:
        broker.manager.apply_image(quorum.image)

    alter_partition = AlterPartitionManager(broker.manager, channel, broker.clock, applied)
    before = broker.replica().leader.isr.partition_epoch
    alter_partition.check()
    quorum.alter_isr(TOPIC, A, C)  # another change comes first
    broker.manager.apply_image(quorum.image)
    alter_partition.check()  # one at a time
    await turns()
    (asked,) = channel.bodies
    assert asked.partition_epoch == before
    assert [member for member, _ in asked.new_isr] == [A, B]
    result = quorum.decide(asked, A)
    assert isinstance(result, Refused)
    channel.outcome.set_result((result, quorum.index))
    await turns()
    leader = broker.replica().leader
    assert leader.isr.pending is None
    assert leader.isr.committed == {A, C}


async def test_shrinks_are_counted_as_shrinks_even_if_the_image_comes_first():
    quorum = SmallQuorum(A, B, C)
    quorum.create("t", TOPIC, A, B, C)
    broker = OneBroker(quorum)
    await broker.start()
    broker.replica().append(memoryview(a_batch()), need_all=False)
    broker.clock.seconds += 6

    class AtOnce:
        async def submit(self, body, timeout_s=None, *, change_id=None):
            result = quorum.decide(body, A)
            broker.manager.apply_image(quorum.image)
            return result, quorum.index

    async def applied(index: int) -> None:
        pass

    alter_partition = AlterPartitionManager(broker.manager, AtOnce(), broker.clock, applied)
    alter_partition.check()
    await turns()
    assert (alter_partition.shrinks, alter_partition.expands) == (1, 0)


@pytest.mark.parametrize(
    ("answer_s", "sent_s"), [(0.001, [0.1, 0.25, 0.5, 0.75]), (0.3, [0.1, 0.4, 0.7])], ids=["quick", "slow"]
)
def test_heartbeats_follow_the_clock_unless_their_responses_are_late(answer_s: float, sent_s: list[float]) -> None:
    loop, link, times = SimulatedLoop(1), FakeLink(1), []

    async def heartbeat(beat: Heartbeat) -> HeartbeatResult | None:
        times.append(loop.time())
        await asyncio.sleep(answer_s)
        return link.response

    async def dial(node: int) -> SimpleNamespace:
        return SimpleNamespace(heartbeat=heartbeat, moved_at_s=lambda: float("-inf"))

    async def story() -> None:
        clock = SimpleNamespace(monotonic=loop.time)
        channel = ControllerChannel(local=A, leader=lambda: 1, dial=dial, clock=clock, heartbeat_s=0.25)
        channel.registered(BrokerEpoch(3))
        await asyncio.sleep(0.1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(channel.beat_forever(lambda: 0), 0.8)

    with contextlib.closing(loop):
        loop.run_until_complete(story())
    assert times == pytest.approx(sent_s, abs=0.005)
