"""Commits commands until a node takes a snapshot."""

import asyncio

from ottla.raft.membership.quorum import ProposalStatus

from ..membership.local_quorum import WAIT_S, Node


async def propose(leader: Node, count: int, size: int = 10) -> int:
    """Commit so many commands, and return the last one's index."""
    outcomes = await asyncio.gather(*(leader.q.propose(b"%d" % i + b"x" * size, WAIT_S) for i in range(count)))
    assert {outcome.outcome for outcome in outcomes} == {ProposalStatus.OK}
    return max(outcome.index or 0 for outcome in outcomes)


async def snapshot_taken(node: Node, beyond: int) -> None:
    """Wait until the log of ``node`` no longer starts before ``beyond``."""
    assert node.q._wal is not None
    changed = asyncio.Event()
    node.q.add_listener(changed.set)
    async with asyncio.timeout(WAIT_S):
        while node.q._wal.base_index < beyond:
            changed.clear()
            await propose(node, 1)
            await changed.wait()
