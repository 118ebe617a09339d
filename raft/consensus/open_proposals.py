"""A voter's proposals and reads that have no outcome yet, and the callers who wait for them."""

import asyncio
from collections.abc import Callable

from pysyncobj.config import FAIL_REASON

from .engine import SafeSyncObj
from .proposals import Proposal, ProposalStatus, QuorumUnavailable, failed, proposal_of
from .pysyncobj_core import Applied
from .voter_set import VoterSet

PROPOSALS_MAX = 10_000


class OpenProposals:
    """Passes proposals to the engine, and waits for their outcomes.

    ``wake`` schedules a turn of the engine. ``timeout_s`` counts for callers who give no timeout of their own.
    """

    def __init__(self, wake: Callable[[], None], timeout_s: float) -> None:
        self._wake = wake
        self._timeout_s = timeout_s
        self._open: dict[asyncio.Future[Applied], None] = {}  # in order
        self._barrier: asyncio.Future[Applied] | None = None  # a no-op that is not in the log yet
        self._read: asyncio.Future[Applied] | None = None  # the newest read index that the engine was asked for

    async def propose(self, core: SafeSyncObj, command: bytes, timeout_s: float | None) -> Proposal:
        """See MetadataQuorum.propose."""
        if len(self._open) >= PROPOSALS_MAX:
            return failed("QUEUE_FULL")
        return await self._outcome(self._submit(core, command, no_op=False), timeout_s)

    async def change_voters(self, core: SafeSyncObj, wanted: VoterSet, timeout_s: float | None) -> Proposal:
        """See MetadataQuorum.change_voters."""
        future: asyncio.Future[Applied] = asyncio.get_running_loop().create_future()
        why = core.change_voters(wanted, lambda result: None if future.done() else future.set_result(result))
        if why is not None:
            return failed(why)
        self._wake()
        return await self._outcome(future, timeout_s)

    async def read_barrier(self, core: SafeSyncObj, timeout_s: float | None) -> int:
        """See MetadataQuorum.read_barrier."""
        if self._barrier is None:
            self._barrier = self._submit(core, b"", no_op=True)
            self._barrier.add_done_callback(_retrieve)
        return await self._shared_index(self._barrier, timeout_s)

    async def read_index(self, core: SafeSyncObj, timeout_s: float | None) -> int:
        """See MetadataQuorum.read_index."""
        if self._read is None or not core.has_queued_read:
            future = self._read = self._new_future()
            future.add_done_callback(_retrieve)
            core.read_index(lambda index: None if future.done() else future.set_result(_read_at(index)))
            self._wake()
        return await self._shared_index(self._read, timeout_s)

    async def _shared_index(self, shared: "asyncio.Future[Applied]", timeout_s: float | None) -> int:
        try:
            async with asyncio.timeout(self._timeout_s if timeout_s is None else timeout_s):
                outcome = await asyncio.shield(shared)
        except TimeoutError:
            raise QuorumUnavailable("a majority of the voters did not answer in time") from None
        if outcome.error != FAIL_REASON.SUCCESS:
            raise QuorumUnavailable("this node is no longer the quorum's leader")
        return outcome.index

    def turn_begins(self) -> None:
        """Note that the barrier's no-op enters the log now, so later readers need another one."""
        self._barrier = None

    def end(self) -> None:
        """Tell all who wait that Raft has stopped."""
        for future in list(self._open):
            if not future.done():
                future.set_exception(QuorumUnavailable("Raft has stopped on this node"))

    def _new_future(self) -> "asyncio.Future[Applied]":
        future: asyncio.Future[Applied] = asyncio.get_running_loop().create_future()
        self._open[future] = None
        future.add_done_callback(lambda done: self._open.pop(done, None))
        return future

    def _submit(self, core: SafeSyncObj, command: bytes, *, no_op: bool) -> "asyncio.Future[Applied]":
        future = self._new_future()
        core.propose(command, lambda outcome: None if future.done() else future.set_result(outcome), no_op=no_op)
        self._wake()
        return future

    async def _outcome(self, future: "asyncio.Future[Applied]", timeout_s: float | None) -> Proposal:
        self._open[future] = None
        try:
            async with asyncio.timeout(self._timeout_s if timeout_s is None else timeout_s):
                return proposal_of(await future)
        except TimeoutError:
            return Proposal(ProposalStatus.UNKNOWN, None, None, "TIMEOUT")
        except QuorumUnavailable as stopped:
            return Proposal(ProposalStatus.UNKNOWN, None, None, f"STOPPED: {stopped}")
        finally:
            self._open.pop(future, None)


def _read_at(index: int | None) -> Applied:
    return Applied(0, None, FAIL_REASON.NOT_LEADER) if index is None else Applied(index, None, FAIL_REASON.SUCCESS)


def _retrieve(future: "asyncio.Future[Applied]") -> None:
    if not future.cancelled():
        future.exception()
