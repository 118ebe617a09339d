"""Choosing the moment of a backup."""

import itertools
from collections.abc import Collection
from typing import Any

from ottla.backup.create import ConsistentCut, RetentionHold
from ottla.log.model import Offset, ProducerId, TopicId, TopicIdPartition
from ottla.protocol.backups import DescribedLog, HeldForBackup
from ottla.protocol.error_codes import ErrorCode

PLACE = TopicIdPartition(TopicId("J" * 21 + "A"), 0)
ENDING, OPEN = ProducerId(5), ProducerId(6)
ABORTED = (ENDING, Offset(1), Offset(3))


class Answers:
    """Nodes that give these answers when they are asked to pause transactions."""

    def __init__(self, *ending: tuple[ProducerId, ...]) -> None:
        self.left = list(ending)

    def transaction_coordinators(self) -> list[tuple[int, int]]:
        return []

    async def refresh(self) -> None: ...

    async def send_to_all(self, *_: object) -> dict[int, HeldForBackup]:
        return {1: HeldForBackup(True, True, True, self.left.pop(0))}

    async def describe_logs(self, places: Collection[TopicIdPartition]) -> dict[TopicIdPartition, DescribedLog]:
        uncommitted = (ABORTED, (ENDING, Offset(5), Offset(9)), (OPEN, Offset(6), Offset(9)))
        return {place: DescribedLog(*place, ErrorCode.NONE, end=Offset(9), uncommitted=uncommitted) for place in places}


async def choose(*ending: tuple[ProducerId, ...]) -> ConsistentCut:
    nodes: Any = Answers(*ending)
    return await RetentionHold(nodes).choose([], [PLACE])


async def test_a_committed_transaction_counts_where_its_marker_is_missing() -> None:
    logs, ending = await choose((ENDING,), (ENDING,))
    assert logs[PLACE].uncommitted == (ABORTED, (OPEN, Offset(6), Offset(9)))
    assert ending == {ENDING}


async def test_the_offsets_of_groups_are_cut_before_the_records() -> None:
    """Both logs grow between any two requests, and no group may have an offset beyond the records."""
    offsets, ends = PLACE._replace(partition=1), itertools.count(1)

    class Growing(Answers):
        async def describe_logs(self, places):
            end = Offset(next(ends))
            return {place: DescribedLog(*place, ErrorCode.NONE, end=end) for place in places}

    nodes: Any = Growing((), ())
    logs, _ = await RetentionHold(nodes).choose([offsets], [PLACE])
    assert logs[offsets].end < logs[PLACE].end


async def test_a_marker_that_arrives_meanwhile_needs_another_cut() -> None:
    """The producer may have begun its next transaction before all logs were described."""
    logs, ending = await choose((ENDING,), (), (), (), ())
    assert len(logs[PLACE].uncommitted) == 3
    assert not ending
