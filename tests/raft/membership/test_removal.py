"""A voter that was away leaves the quorum only if that has removed it."""

from typing import Any

import pytest

from ottla.raft.consensus.snapshot import SnapshotId
from ottla.raft.consensus.voter_set import VOTERS, VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.consensus.wal import EntryId
from ottla.raft.membership.log_position import LogPosition
from ottla.raft.membership.observer_fetch import LeaderAndTerm, TailResponse
from ottla.raft.membership.quorum_role import find_removal

THREE = VoterSet({number: VoterEndpoint("h", number) for number in (1, 2, 3)})
HERE = LogPosition(EntryId(5, 1), VoterRecord(0, THREE))
SNAPSHOT = SnapshotId(9, 1, 100, 0)


class Asker:
    def __init__(self, *responses: TailResponse) -> None:
        self._responses = list(responses)

    async def fetch(self, url: str, after: EntryId, known: LeaderAndTerm) -> TailResponse:
        return self._responses.pop(0)


def record(index: int, voters: VoterSet) -> tuple[bytes, int, int]:
    return bytes([VOTERS]) + voters.encoded(), index, 1


@pytest.mark.parametrize(
    ("answer", "is_removed"),
    [
        (TailResponse(6, LeaderAndTerm(0, 2), (record(6, THREE.without(1)),), None), True),
        (TailResponse(6, LeaderAndTerm(0, 2), (record(6, THREE.without(2)),), None), False),
        (TailResponse(9, LeaderAndTerm(2, 2), (), SNAPSHOT), True),
        (
            TailResponse(9, LeaderAndTerm(0, 2), (), SNAPSHOT),
            False,
        ),  # without a leader, all voters may be looking for each other
    ],
)
async def test_a_voter_is_removed_by_a_record_or_behind_a_quorum_that_works(
    answer: TailResponse, is_removed: bool
) -> None:
    tail_client: Any = Asker(answer)
    assert (await find_removal(tail_client, [VoterEndpoint("h", 2)], HERE, 1) is not None) == is_removed
