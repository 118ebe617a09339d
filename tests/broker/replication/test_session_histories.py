"""A follower's session gives the same responses from recent batches as from files."""

import random
from collections import Counter

import pytest

from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.batch.records import batches_in
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, ReplicaFetchRequest
from ottla.protocol.frames import encode_frame, encode_short_response
from ottla.raft.metadata.commands import FenceBroker

from ..small_quorum import TOPIC, A, B, C, OneBroker, SmallQuorum, a_batch

PARTITIONS = 2
VALUES = [a_batch(b"x" * size) for size in (1, 1, 1, 300, 9_000)]
STEPS = {"append": 30, "answer": 40, "other": 15, "trim": 3, "throttle": 2, "depose": 0.3}


class Leader:
    """A leader with a session of follower B, which acknowledges what it gets."""

    def __init__(self, *, keeps_recent: bool) -> None:
        self.keeps_recent = keeps_recent
        self.counts: Counter[str] = Counter()
        self.output: list[object] = []

    async def start(self) -> None:
        quorum = SmallQuorum(A, B, C)
        quorum.create("t", TOPIC, A, B, C, partitions=PARTITIONS)
        self.broker = OneBroker(quorum)
        await self.broker.start()
        self.replicas = [self.broker.replica(TOPIC, number) for number in range(PARTITIONS)]
        self.session, self.other = (
            ReplicaSession(each, quorum.epochs[each], self.broker.manager.find, self.broker.clock) for each in (B, C)
        )
        named = tuple(FetchPartition(TOPIC, number, 0, 0, 0) for number in range(PARTITIONS))
        self.session.receive(ReplicaFetchRequest(0, 1, named))

    async def step(self, rng: random.Random) -> None:
        (what,) = rng.choices(list(STEPS), list(STEPS.values()))
        replica = self.replicas[rng.random() < 0.2]
        if what == "answer":
            self.handle(rng.choice([1 << 20] * 5 + [100, 0]))
        elif replica.leader is None:
            pass
        elif what == "append":
            replica.append(memoryview(rng.choice(VALUES)), need_all=False)
        elif what == "other":
            asked = FetchPartition(TOPIC, replica.partition, replica.log.log_end_offset, 0, 0)
            self.other.receive(ReplicaFetchRequest(0, 1, (asked,)))
        elif what == "trim":  # as retention may, while the follower is not in sync
            replica.log.advance_log_start(rng.choice([replica.high_watermark] * 3 + [replica.log.log_end_offset]))
        elif what == "throttle":
            replica.leader.throttles = rng.random() < 0.5
            replica.leader.isr.committed = frozenset({A, C} if replica.leader.throttles else {A, B, C})
        else:
            self.broker.quorum.decide(FenceBroker(A, self.broker.quorum.epochs[A]))
            await self.broker.see()

    def handle(self, budget: int) -> None:
        for replica in self.replicas:
            if not self.keeps_recent:
                replica.log.recent.clear()
        for entry in self.session.ready:
            log = entry.replica.log
            self.counts[
                "memory" if log.recent.read(entry.fetch.fetch_offset, budget, log.log_end_offset) else "file"
            ] += 1
        if self.session.errors:
            response, batches = self.session.collect(budget)
            numbers = [result.partition for result in response.partitions]
            message = encode_frame(1, response, batches)
        else:
            news, batches = self.session.collect_short(budget)
            message = b"".join([encode_short_response(news), *batches])
            numbers = [each[0] for each in news]
        traffic = self.replicas[0].traffic
        self.output.append((message, [entry.number for entry in self.session.ready], traffic.reads))
        assert traffic.bytes_out == 0, "replication is not the traffic of clients"
        got = [(number, list(batches_in(data))) for number, data in zip(numbers, batches, strict=False) if data]
        self.session.receive_short([(number, each[-1].next_offset) for number, each in got])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 40])
async def test_recent_batches_change_no_response(seed: int) -> None:
    counts: Counter[str] = Counter()
    for each_seed in range(seed, seed + 40):
        warm, cold = Leader(keeps_recent=True), Leader(keeps_recent=False)
        for leader in (warm, cold):
            await leader.start()
            rng = random.Random(each_seed)
            for _ in range(120):
                await leader.step(rng)
        assert warm.output == cold.output, each_seed
        counts += warm.counts
    assert min(counts["memory"], counts["file"]) > 100, counts


async def test_a_deposed_leader_sends_no_batch() -> None:
    leader = Leader(keeps_recent=True)
    await leader.start()
    leader.session.receive(ReplicaFetchRequest(0, 1, (), ((TOPIC, 1),)))
    leader.handle(1 << 20)
    leader.replicas[0].append(memoryview(a_batch()), need_all=False)
    leader.replicas[0].leave()
    assert leader.session.collect_short(1 << 20) == ([], [])
    assert [each.error for each in leader.session.collect(1 << 20)[0].partitions] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


async def test_a_short_question_beyond_the_log_acknowledges_nothing() -> None:
    leader = Leader(keeps_recent=True)
    await leader.start()
    leader.replicas[0].append(memoryview(a_batch()), need_all=False)
    leader.session.receive_short([(0, 2)])
    assert leader.replicas[0].leader.followers[B].log_end == 0
    [result] = [each for each in leader.session.collect(1 << 20)[0].partitions if each.partition == 0]
    assert result.diverging.end_offset == 1
