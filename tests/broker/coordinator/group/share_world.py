"""Tools that the tests of share groups share: a store for progress in memory, and a coordinator that uses it."""

import asyncio

from ottla.broker.api.groups import GroupsApi
from ottla.broker.coordinator.group.coordinator import GroupCoordinator
from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC, GroupLimits
from ottla.broker.coordinator.share.interface import SharePartitionKey, ShareStartPosition, ShareSummary
from ottla.broker.errors import ApiError
from ottla.log.model import Offset, TopicId
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse
from tests.broker.small_quorum import A, OneBroker, SmallQuorum
from tests.simulation.crashing_storage import SeededRandomSource

GROUPS, JOBS, MAILS = TopicId("G" * 21 + "A"), TopicId("J" * 21 + "A"), TopicId("M" * 21 + "A")


class StoredProgress:
    """Stores progress as Persister demands. ``problem`` is the error of a write whose outcome is uncertain."""

    def __init__(self) -> None:
        self.stored: dict[SharePartitionKey, tuple[int, ShareStartPosition]] = {}
        self.asked = 0
        self.problem: ApiError | None = None
        self.open = asyncio.Event()
        self.open.set()

    async def initialize(self, key: SharePartitionKey, state_epoch: int, start: ShareStartPosition) -> None:
        await self._pass()
        if key not in self.stored or self.stored[key][0] < state_epoch:
            self.stored[key] = state_epoch, start

    async def delete(self, key: SharePartitionKey, state_epoch: int) -> None:
        await self._pass()
        if key in self.stored and self.stored[key][0] <= state_epoch:
            del self.stored[key]

    async def summary(self, key: SharePartitionKey) -> ShareSummary | None:
        await self._pass()
        epoch, start = self.stored.get(key, (0, None))
        return None if start is None else ShareSummary(epoch, start if isinstance(start, int) else Offset(0), 3)

    async def end(self, key: SharePartitionKey) -> Offset:
        if key.partition == 2:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "its leader is away")
        return Offset(100)

    async def _pass(self) -> None:
        self.asked += 1
        await self.open.wait()
        if self.problem is not None:
            raise self.problem

    def starts(self, group: str = "workers", topic_id: TopicId = JOBS) -> dict[int, ShareStartPosition]:
        return {
            key.partition: start
            for key, (_, start) in sorted(self.stored.items())
            if (key.group, key.topic_id) == (group, topic_id)
        }


class Sharing:
    """Broker A, which coordinates all groups, and has the only replica of everything."""

    def __init__(self, quorum: SmallQuorum, broker: OneBroker, progress: StoredProgress) -> None:
        self.quorum, self.broker, self.progress = quorum, broker, progress
        self.confirmed = 0
        self.coordinator = GroupCoordinator(
            manager=broker.manager,
            rng=SeededRandomSource(1),
            limits=GroupLimits(),
            create_topic=_nothing,
            commit_timeout_s=5.0,
            sweep_s=600.0,
            share_states=progress,
        )
        self.api = GroupsApi(
            manager=broker.manager,
            coordinator=self.coordinator,
            barrier=self._barrier,
            wait_applied=self._applied,
            join=_no_transactions,
            create_topic=_no_topics,
        )

    async def _barrier(self, timeout_s: float) -> int:
        self.confirmed += 1
        await self.see()
        return 0

    async def _applied(self, index: int, timeout_s: float) -> None:
        pass

    async def see(self) -> None:
        await self.broker.see()
        self.coordinator.roles_changed()

    async def ask(self, request):
        """Return the answer, once the groups are loaded."""
        while True:
            response = await self.api.handle(request)
            if response.error is not ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                return response
            await asyncio.sleep(0)

    def successor(self) -> "Sharing":
        """Return the coordinator that follows after a crash of this one."""
        return Sharing(self.quorum, self.broker, self.progress)


async def sharing() -> Sharing:
    quorum = SmallQuorum(A)
    quorum.create(INTERNAL_TOPIC, GROUPS, A)
    quorum.create("jobs", JOBS, A, partitions=3)
    quorum.create("mails", MAILS, A)
    broker = OneBroker(quorum)
    await broker.start()
    here = Sharing(quorum, broker, StoredProgress())
    await here.see()
    return here


async def _nothing() -> None:
    pass


async def _no_topics(request: CreateTopicRequest) -> None:
    raise AssertionError(f"{request.name} is not needed")


async def _no_transactions(request: AddToTransactionRequest) -> TransactionResponse:
    raise AssertionError(request)
