"""Finds out whether the quorum has removed a voter that was away meanwhile."""

from collections.abc import Iterable

from ..consensus.voter_set import VOTERS, VoterEndpoint, VoterRecord, VoterSet
from .committed_tail import Diverged, LeaderAndTerm
from .place import LogPosition
from .tail_client import TailClient, TailFailed


async def find_removal(
    asker: TailClient, endpoints: Iterable[VoterEndpoint], place: LogPosition, node_id: int
) -> VoterRecord | None:
    """Return the newest voters if a later record than that of ``place`` has removed ``node_id``, otherwise None.

    Only committed entries count. If a snapshot has replaced them, the result is the record of ``place``, but only if
    the others have a leader: an observer gets that snapshot, and the controller says later whether the node votes.
    Without a leader all voters may be looking for each other, and none must leave.
    """
    newest = place.voters
    for endpoint in endpoints:
        try:
            answer = await asker.ask(endpoint.url, place.entry, LeaderAndTerm(0, 0))
        except (TailFailed, Diverged):
            continue
        if answer.snapshot is not None:
            if answer.view.leader_id:
                return newest
            continue
        for command, index, _ in answer.entries:
            if command[0] == VOTERS and index > newest.index:
                newest = VoterRecord(index, VoterSet.decoded(memoryview(command)[1:]))
        if newest.index > place.voters.index:
            return None if node_id in newest.voters else newest
    return None
