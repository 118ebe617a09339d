"""Commits offsets as part of a transaction. They count once it is committed."""

import asyncio
import itertools
from collections.abc import Callable, Mapping

from ottla.log.model import TopicPartition
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode

from ..cluster.backoff import backoff_s
from ..cluster.coordinator import GroupCoordinatorClient
from ..errors import OttlaError, error_for
from .commits import ATTEMPT_S, OLD_EPOCH, MemberIdentity, OffsetAndMetadata

_TOPIC_GONE = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID})


async def commit_in_transaction(
    coordinator: GroupCoordinatorClient,
    transaction: TransactionOf,
    places: Mapping[TopicPartition, OffsetAndMetadata],
    member: Callable[[], MemberIdentity] = lambda: MemberIdentity("", None),
    *,
    patience_s: float,
) -> None:
    """Commit these positions. ``member`` returns the present identity of the committing member, if there is one.

    Raises OttlaError if the group refuses them, or if its coordinator does not answer within ``patience_s``.
    """
    partitions = tuple(
        CommitPartition(key.topic, key.partition, place.offset, place.leader_epoch, "", place.topic_id)
        for key, place in places.items()
    )
    clock, chance = coordinator.cluster.clock, coordinator.cluster.chance
    deadline_s = clock.monotonic() + patience_s
    for attempt in itertools.count():
        who = member()
        request = OffsetCommitRequest(
            group_id=coordinator.group,
            generation_id_or_member_epoch=who.epoch,
            member_id=who.member_id,
            partitions=partitions,
            group_instance_id=who.instance_id,
            transaction=transaction,
        )
        try:
            _check(coordinator.group, await coordinator.ask(request, OffsetCommitResponse, timeout_s=ATTEMPT_S))
            return
        except OttlaError as error:
            pause_s = backoff_s(attempt, chance)
            if not error.retriable or clock.monotonic() + pause_s > deadline_s:
                raise
        await asyncio.sleep(pause_s)


def _check(group: str, response: OffsetCommitResponse) -> None:
    """Raise the first error of a response. It is retriable if the same positions may still be accepted."""
    errors = [response.error, *(result.error for result in response.partitions)]
    error = next((error for error in errors if error is not ErrorCode.NONE), None)
    if error is None:
        return
    failure = error_for(error, f"the group {group} did not accept the offsets: {response.message or error.name}")
    again = error.retriable or error in OLD_EPOCH or error is ErrorCode.CONCURRENT_TRANSACTIONS
    failure.retriable = again and error not in _TOPIC_GONE
    raise failure
