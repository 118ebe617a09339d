"""Bugs in consumer groups, on the coordinator and in the SDK."""

import asyncio
from collections.abc import Iterable
from typing import Any

from ottla.broker.api.groups import GroupsApi
from ottla.broker.coordinator.group import consumer
from ottla.broker.coordinator.group.classic import ClassicProtocol
from ottla.broker.coordinator.group.coordinator import GroupCoordinatorContext
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.broker.coordinator.runtime import DeferredResponses, _respond
from ottla.client.consume.unfinished_records import UnfinishedRecords
from ottla.client.group.commits import Commits, OffsetAndMetadata
from ottla.client.group.consumer_member import MemberStateMachine
from ottla.client.group.partitions import GroupPartitions
from ottla.log.model import TopicPartition
from ottla.protocol.error_codes import ErrorCode

from .base import Bug, put, put_at, together


def _nothing(*_: Any, **__: Any) -> None:
    return None


def _tells_at_once(shard: GroupCoordinatorContext, replies: list[Any]) -> None:
    for future, response in replies:
        _respond(future, response)


def _tells_all_the_same(pending: DeferredResponses, replica: Any, error: ErrorCode) -> None:
    for future, response, _ in pending._take():
        _respond(future, response)


async def _takes_itself_for_the_coordinator(api: GroupsApi) -> None:
    return None


def _gives_what_others_hold(blocked: Any, *rest: Any, given: Any = consumer._given) -> consumer.CurrentValue:
    return given(frozenset(), *rest)


def _silence_lets_go(group: Any, member_id: str, owned: Any, *, step: Any = consumer.reconcile) -> Any:
    return step(group, member_id, frozenset() if owned is None else owned)


def _admits_the_fenced(decision: Any, request: Any, *rest: Any, admit: Any = consumer._admit) -> tuple[str, ...] | None:
    known = decision.group.members.get(request.member_id)
    if request.member_epoch > 0 and (known is None or known.current.epoch != request.member_epoch):
        return None if known is None else known.subscription.topics
    return admit(decision, request, *rest)


async def _loads_what_is_known_to_be_committed(
    shard: GroupCoordinatorContext, run_blocking: Any, *, load: Any = GroupCoordinatorContext.load
) -> bool:
    class _Log:
        def __init__(self, log: Any, end: int) -> None:
            self._log, self._end = log, end

        def __getattr__(self, name: str) -> Any:
            return getattr(self._log, name)

        def read(self, offset: int, size: int, _: int) -> Any:
            return self._log.read(offset, size, self._end) if offset < self._end else b""

    replica = shard.replica

    class _Replica:
        log = _Log(replica.log, replica.high_watermark)

        def __getattr__(self, name: str) -> Any:
            return getattr(replica, name)

    shard.replica = _Replica()  # type: ignore[assignment]
    try:
        return bool(await load(shard, run_blocking))
    finally:
        shard.replica = replica


def _answers_before_it_is_loaded(
    shard: GroupCoordinatorContext, *arguments: Any, init: Any = GroupCoordinatorContext.__init__
) -> None:
    init(shard, *arguments)
    shard.loaded = True


def _finished_is_fetched(
    parts: GroupPartitions, keys: Iterable[TopicPartition], *, is_last: bool = False
) -> dict[TopicPartition, OffsetAndMetadata]:
    return {
        key: OffsetAndMetadata(found.position, None, found.target.topic_id)
        for key in keys
        if (found := parts.fetcher.partitions.get(key)) is not None
        and found.position is not None
        and parts.commits.stored.get(key) != found.position
    }


class _Everything(frozenset[Any]):
    def __contains__(self, key: object) -> bool:
        return True


def _commits_whatever(commits: Commits, *arguments: Any, init: Any = Commits.__init__) -> None:
    init(commits, *arguments)
    commits._owned = _Everything


async def _commits_when_it_is_back(parts: GroupPartitions, keys: Any, *, lose: Any = GroupPartitions.lose) -> None:
    places = parts.finished(keys)
    await lose(parts, keys)

    async def commit() -> None:
        while parts.membership.identity().epoch is None:
            await asyncio.sleep(0.01)
        await parts.try_commit(places, 10.0)

    parts.late = asyncio.create_task(commit())  # type: ignore[attr-defined]


async def _waits_for_no_handler(hand: UnfinishedRecords, keys: Any, timeout_s: float) -> None:
    return None


def _fenced_keeps_all(member: MemberStateMachine, *, fence: Any = MemberStateMachine.fence) -> None:
    fence(member)
    member._lost = False
    member.due_s = 0.0


GROUPS = {
    "offset_commit_no_generation": Bug(
        put(GroupCoordinatorShard, "_check_commit", _nothing),
        "A commit of an older generation or epoch, or of a non-member, is refused",
        "Kafka GroupCoordinator",
    ),
    "commit_acked_early": Bug(
        put(GroupCoordinatorContext, "_reply", _tells_at_once),
        "A coordinator answers after its records are committed",
        "Kafka CoordinatorRuntime",
    ),
    "deposed_coordinator_acks": Bug(
        put(DeferredResponses, "lost", _tells_all_the_same),
        "A deposed coordinator acknowledges nothing",
        "Kafka CoordinatorRuntime",
    ),
    "deposed_coordinator_tells": Bug(
        put(GroupsApi, "confirm_coordinator", _takes_itself_for_the_coordinator),
        "Before it returns offsets, a coordinator asks the quorum whether it still is the coordinator",
        "decision 0012",
    ),
    "coordinator_loads_too_little": Bug(
        put(GroupCoordinatorContext, "load", _loads_what_is_known_to_be_committed),
        "A new coordinator reads its log to the end, not only to the high watermark it knows",
        "Kafka CoordinatorLoader",
    ),
    "coordinator_answers_unloaded": Bug(
        put(GroupCoordinatorContext, "__init__", _answers_before_it_is_loaded),
        "A coordinator answers only after it has read its log",
        "Kafka CoordinatorRuntime",
    ),
    "sessions_end_with_their_coordinator": Bug(
        put(GroupCoordinatorShard, "loaded", _nothing),
        "A silent member is removed, also after a change of coordinator",
        "Kafka GroupMetadataManager",
    ),
    "given_before_let_go": Bug(
        put_at("ottla.broker.coordinator.group.consumer._given", _gives_what_others_hold),
        "A partition gets a new owner after the old one has released it",
        "KIP-848",
    ),
    "silence_lets_go": Bug(
        put_at("ottla.broker.coordinator.group.consumer.reconcile", _silence_lets_go),
        "A member that does not report its partitions keeps them",
        "KIP-848",
    ),
    "fenced_heartbeat_accepted": Bug(
        put_at("ottla.broker.coordinator.group.consumer._admit", _admits_the_fenced),
        "A removed member, or one with an old epoch, joins again and owns nothing",
        "KIP-848",
    ),
    "classic_session_never_ends": Bug(
        put(ClassicProtocol, "_touch", _nothing),
        "A silent classic member is removed",
        "Kafka's classic groups",
    ),
    "commits_what_is_fetched": Bug(
        put(GroupPartitions, "finished", _finished_is_fetched),
        "An automatic commit covers only records that the handler has finished",
        "Kafka consumers' auto-commit",
    ),
    "commits_what_was_lost": Bug(
        together(
            put(Commits, "__init__", _commits_whatever),
            put(Commits, "let_go", _nothing),
            put(GroupPartitions, "lose", _commits_when_it_is_back),
        ),
        "A member commits nothing for a partition it no longer owns",
        "KIP-447",
    ),
    "revokes_under_the_handler": Bug(
        put(UnfinishedRecords, "wait_until_finished", _waits_for_no_handler),
        "A partition is released after the handler has finished its records",
        "KIP-848",
    ),
    "fenced_member_keeps_all": Bug(
        put(MemberStateMachine, "fence", _fenced_keeps_all),
        "A removed member gives up its partitions before it joins again",
        "KIP-848",
    ),
}
