"""Sends metadata changes of request handlers to the quorum, and waits until this node has applied them."""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable

import msgspec

from ottla.protocol import legacy
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import MAX_COMMAND_BYTES, MAX_REPLICAS, Body, Command, decode_command, encode_command
from ottla.raft.metadata.feature_levels import feature_level_error, level_to_use
from ottla.raft.metadata.image import MetadataImage, Topic
from ottla.raft.metadata.large_placements import with_placement
from ottla.raft.metadata.results import CommandResult, Refused as QuorumRefused
from ottla.raft.metadata.state_machine import Decision, MetadataStateMachine, decide

from ..errors import ApiError, missing_topic
from ..peers.controller_channel import ControllerChannel, ControllerUnavailable
from ..replication.replica_manager import ReplicaManager

LAG_S = 3.0
"""How long a response waits for committed metadata. It is shorter than the SDK's timeout for one node."""
_REQUESTER_BYTES = 300
"""The bytes that the broker and the client's change id add to a command."""
_REPLICA_LIST = re.compile(r"\.(assignments\[\d+\]|replicas)(\[\d+\])?`$")
"""The end of the decoder's message about a list of replicas."""


class ControllerClient:
    """Executes metadata commands for request handlers.

    ``wait_applied(index, timeout_s)`` waits until this node has applied that index, or raises TimeoutError. ``changed``
    is called for each command that is not refused, with its result, if that is known, and the metadata from before.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        machine: MetadataStateMachine,
        channel: ControllerChannel,
        wait_applied: Callable[[int, float], Awaitable[None]],
        timeout_s: float,
        changed: Callable[[Body, CommandResult | None, MetadataImage], None] = lambda body, result, before: None,
    ) -> None:
        self._changed = changed
        self._manager = manager
        self._machine = machine
        self._channel = channel
        self._wait_applied = wait_applied
        self._timeout_s = timeout_s

    @property
    def level(self) -> int:
        """The feature level whose commands this node may propose."""
        return level_to_use(self._manager.image)

    async def decide(self, body: Body, change_id: str, *, validate_only: bool = False) -> tuple[CommandResult, int]:
        """Have the quorum execute a command, or with ``validate_only`` find out what it would decide.

        Returns the result and the metadata index, once this node has applied the command. Raises ApiError.
        """
        if (reason := feature_level_error(body, self.level)) is not None:
            raise ApiError(ErrorCode.UNSUPPORTED_VERSION, reason)  # an older controller would end the stream
        _refuse_unreadable(body)
        if validate_only:
            return await self._validate(body)
        before = self._manager.image
        result: CommandResult | None = None
        try:
            result, index = await self._channel.submit(body, self._timeout_s, change_id=change_id or None)
            if isinstance(result, QuorumRefused):
                # Otherwise this node could refuse to create a topic because it exists, and then not find it.
                await self.reaches(index)
                raise _refused(result)
            await self._wait_applied(index, self._timeout_s)
        except ControllerUnavailable, TimeoutError:
            raise ApiError(
                ErrorCode.REQUEST_TIMED_OUT, "the metadata quorum did not decide in time; the change may still happen"
            ) from None
        finally:
            if not isinstance(result, QuorumRefused):
                self._changed(body, result, before)
        assert result is not None
        return result, index

    async def _validate(self, body: Body) -> tuple[CommandResult, int]:
        """Dry-run a command on up-to-date metadata. Returns its result and the metadata index. Raises ApiError."""
        await self.catch_up()
        result = (await self.preview(body)).result
        if isinstance(result, QuorumRefused):
            raise _refused(result)
        return result, self._machine.image.index

    async def preview(self, body: Body) -> Decision:
        """Evaluate a command against this node's metadata, and return the decision without applying it."""
        machine = self._machine
        body = await with_placement(body, machine, self._manager.run_blocking)
        command = Command(self._manager.clock.now_ms(), None, body)
        return decide(machine.image, machine.image.index + 1, command, machine.replicas)

    async def topic(self, name: str) -> Topic:
        """Return a topic from up-to-date metadata. Raises ApiError.

        This node first applies everything that was committed before the call. An older image could lack a new topic, or
        have the id of a deleted topic whose name is in use again.
        """
        await self.catch_up()
        topic = self._manager.image.topics.get(name)
        if topic is None:
            raise missing_topic(name)
        return topic

    async def reaches(self, index: int) -> bool:
        """Wait up to LAG_S for this node to apply a metadata index, and return whether it has."""
        if index > self._manager.image.index:
            try:
                await self._wait_applied(index, LAG_S)
            except TimeoutError:
                return False
        return True

    async def try_catch_up(self) -> None:
        """Try ``catch_up`` for up to LAG_S, and ignore a failure. For requests that must also work without a quorum."""
        with contextlib.suppress(TimeoutError, ApiError):
            async with asyncio.timeout(LAG_S):
                await self.catch_up()

    async def catch_up(self) -> None:
        """Wait until this node has applied all metadata committed before the call. Raises ApiError."""
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._wait_applied(await self._channel.commit_index(), self._timeout_s)
        except TimeoutError:
            raise ApiError(
                ErrorCode.REQUEST_TIMED_OUT,
                "the metadata quorum does not respond, so this node's list of topics may be out of date",
            ) from None


def _refused(result: QuorumRefused) -> ApiError:
    """The result of a command has only a text, which never changes once the command is released."""
    return ApiError(ErrorCode.named(result.code), result.message, info=legacy.info_of(result.message))


def _refuse_unreadable(body: Body) -> None:
    """Raise ApiError if a command is too large, or has a field that the quorum's decoder would reject.

    A controller on another node could not decode it, and would end the control stream. The command would be sent again
    on each new stream, and without heartbeats this broker would be fenced.
    """
    data = encode_command(Command(0, None, body))
    if len(data) > MAX_COMMAND_BYTES - _REQUESTER_BYTES:
        raise ApiError(ErrorCode.INVALID_REQUEST, "the change is too large for the metadata: divide it")
    try:
        decode_command(data)
    except msgspec.MsgspecError as error:
        if _REPLICA_LIST.search(str(error)):
            reason = f"a partition has at most {MAX_REPLICAS} replicas, and the ids of brokers begin at 1"
            raise ApiError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason) from None
        problem = str(error).replace("$.body.", "")
        raise ApiError(ErrorCode.INVALID_REQUEST, f"a value is beyond the limits of the metadata: {problem}") from None
