"""Handles the requests that write mirrored topics, and those about the origins of topics (protocol/mirrors.py)."""

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import MIRROR_LEVEL
from ottla.protocol.mirrors import (
    AlterOriginsRequest,
    DescribeOriginsRequest,
    MirrorAppendRequest,
    MirroredTruncated,
    MirrorRequest,
    MirrorResponse,
    OriginsAltered,
    OriginsDescribed,
    TruncateMirroredRequest,
)
from ottla.raft.metadata.commands import AlterOrigins, TruncateMirrored
from ottla.raft.metadata.feature_levels import level_error
from ottla.raft.metadata.results import OriginsChanged

from ..errors import ApiError
from ..replication.replica_manager import ReplicaManager
from .controller_client import ControllerClient
from .mirror_append import mirror_append


class MirrorApi:
    """The handler of the requests of mirrors."""

    def __init__(self, *, manager: ReplicaManager, controller: ControllerClient) -> None:
        self._manager = manager
        self._controller = controller

    async def handle(self, request: MirrorRequest, batches: list[memoryview]) -> MirrorResponse:
        """Handle a request. Raises ApiError."""
        await self._require_level()
        match request:
            case MirrorAppendRequest():
                return await mirror_append(self._manager, request, batches)
            case AlterOriginsRequest():
                result, index = await self._controller.decide(AlterOrigins(request.changes), "")
                assert isinstance(result, OriginsChanged)
                return OriginsAltered(index, tuple(request.changes[each].topic_id for each in result.refused))
            case TruncateMirroredRequest():
                body = TruncateMirrored(request.writer, request.truncations)
                return MirroredTruncated((await self._controller.decide(body, request.change_id))[1])
            case DescribeOriginsRequest():
                await self._controller.catch_up()
                return OriginsDescribed(tuple(map(self._manager.image.origins.get, request.topic_ids)))
        raise ApiError(ErrorCode.INVALID_REQUEST, f"this node does not handle {type(request).__name__}")

    async def _require_level(self) -> None:
        if self._controller.level < MIRROR_LEVEL:
            await self._controller.try_catch_up()
        if (reason := level_error(MIRROR_LEVEL, self._controller.level)) is not None:
            raise ApiError(ErrorCode.UNSUPPORTED_VERSION, reason)
