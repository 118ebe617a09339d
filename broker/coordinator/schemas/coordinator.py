"""Runs the schema registry on the node that leads `__schemas`. The other nodes forward their requests to it."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import msgspec

from ottla.common.scheduling import RunBlocking
from ottla.log.model import BrokerId, Offset, TopicIdPartition
from ottla.protocol.dry_runs import ValidateSchemasRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.protocol.sites import RESERVED_IDS

from ...errors import ApiError
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from ...security.audit import Attempt, Audit, AuditedChange
from ..runtime import CoordinatorContext, CoordinatorRuntime, read_records
from ..state_machine import CoordinatorResult, EncodedRecord, ResponseHandle
from .audited_records import changes_of
from .preparation import DecideSchemaRequest, Preparation
from .reads import RegistryResult
from .records import TIMED_OUT, UNAVAILABLE, RegistryError, RegistryRecord, decode_record, encode_key, encode_value
from .requests import RegistryRequest, parse_request
from .table import SchemaTable

CONFIGS = {"cleanup.policy": "compact", "unclean.leader.election.enable": "false", "max.message.bytes": str(16 << 20)}
COMMIT_TIMEOUT_S = 5.0
PREPARE_S = 7.0
"""Time limit for the schema checks of a request, with their wait for a thread. A forwarding node waits 1 s more."""
CONFIRM_S = 5.0
"""A leader that gets no response from the quorum for this long may be deposed, and refuses requests."""

ForwardToLeader = Callable[[BrokerId, SchemasRequest], Awaitable[SchemasResponse | None]]


class SchemaCoordinatorContext(CoordinatorContext[SchemaTable, RegistryRecord, SchemasRequest, SchemasResponse]):
    """The schema registry's coordinator state, for one leader epoch of `__schemas`."""

    what = "the registry"

    @staticmethod
    def encode(record: RegistryRecord) -> EncodedRecord:
        return encode_key(record), encode_value(record)

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[RegistryRecord, int]], Offset]:
        found, end = read_records(data, decode_record, "schemas.bad_record")
        return [(record, time_ms) for record, _, time_ms in found], end

    def refusal(self, request: SchemasRequest, error: ErrorCode, message: str) -> SchemasResponse:
        timed_out = error is ErrorCode.COORDINATOR_NOT_AVAILABLE
        return refused(RegistryError(TIMED_OUT if timed_out else UNAVAILABLE, message, "Try again."))


def refused(refusal: RegistryError) -> SchemasResponse:
    """Return the HTTP status and JSON body that report a RegistryError."""
    found = {"error_code": refusal.code, "message": str(refusal), "hint": refusal.hint}
    return SchemasResponse(refusal.status, msgspec.json.encode(found))


class SchemaCoordinator(CoordinatorRuntime[SchemaCoordinatorContext]):
    """Handles requests to the schema registry. ``forward`` sends a request to the node that leads `__schemas`.

    ``confirm`` returns once this node has applied all earlier changes of the metadata, or else raises ApiError.
    """

    topic_name = SCHEMA_TOPIC

    def __init__(
        self,
        manager: ReplicaManager,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        confirm: Callable[[], Awaitable[None]],
        forward: ForwardToLeader,
        run_blocking: RunBlocking,
        audit: Audit,
    ) -> None:
        super().__init__(manager, create_topic, sweep_s=3_600.0)
        self._audit = audit
        self._confirm = confirm
        self._forward = forward
        self._preparation = Preparation(run_blocking, self._is_indexed)

    def _is_indexed(self, name: str) -> bool:
        topic = self._manager.image.topics.get(name)
        return topic is not None and is_indexed(topic.configs)

    def _create_context(self, replica: Replica) -> SchemaCoordinatorContext:
        return SchemaCoordinatorContext(replica, SchemaTable(), self.clock, COMMIT_TIMEOUT_S)

    async def handle(self, request: SchemasRequest) -> SchemasResponse:
        """Handle a request, or forward it to the registry's leader. Raises ApiError."""
        validate_only = isinstance(request, ValidateSchemasRequest)
        try:
            if self.topic is None and request.method != "GET" and not validate_only:
                await self.require_topic()
            if self.topic is None:
                return await self._decided(None, request)
            leader = self.topic.partitions[0].leader
            if leader is not None and leader != self._manager.local and not request.passed_on:
                passed = msgspec.structs.replace(request, passed_on=True)
                response = await self._forward(BrokerId(leader), passed)
                return response or refused(RegistryError(TIMED_OUT, f"n{leader} did not answer in time", "Try again."))
            await self._confirm_lead()
            replica = self._manager.find(TopicIdPartition(self.topic.topic_id, 0))
            if replica is not None and replica.log.config.is_restoring:
                raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the registry is being restored from a backup")
            return await self._decided(self.context_at(0), request)
        except ApiError as error:
            return refused(RegistryError(UNAVAILABLE, str(error), "Try again."))

    async def _confirm_lead(self) -> None:
        try:
            async with asyncio.timeout(CONFIRM_S):
                await self._confirm()
        except TimeoutError:
            reason = "the metadata quorum does not answer, so another node may lead the registry now"
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, reason) from None

    async def _prepared(self, table: SchemaTable, request: RegistryRequest) -> DecideSchemaRequest:
        try:
            async with asyncio.timeout(PREPARE_S):
                return await self._preparation.prepare(table, request)
        except TimeoutError:
            reason = (
                f"the registry is busy checking schemas, and did not finish this one within {PREPARE_S:.0f} seconds"
            )
            raise RegistryError(TIMED_OUT, reason, "Try again.") from None

    async def _decided(self, shard: SchemaCoordinatorContext | None, request: SchemasRequest) -> SchemasResponse:
        """Execute a request on this node. ``shard`` is None while `__schemas` does not exist: the registry is empty."""
        parsed_request = parse_request(request)
        table = SchemaTable() if shard is None else shard.state
        try:
            while True:
                changes = table.changes
                decide = await self._prepared(table, parsed_request)
                if shard is None:
                    return _to_response(decide(table))
                if table.changes == changes:  # otherwise it was compared with versions that are not the newest ones
                    return await self._commit(shard, request, decide)
        except RegistryError as refusal:
            return refused(refusal)

    async def _commit(
        self, shard: SchemaCoordinatorContext, request: SchemasRequest, decide: DecideSchemaRequest
    ) -> SchemasResponse:
        """Decide a request, wait until its records are committed, and audit them."""
        changes, outcome = list[AuditedChange](), "unknown"

        def decide_audited(waiter: ResponseHandle) -> CoordinatorResult[RegistryRecord, SchemasResponse]:
            site = self._manager.image.site
            # A failover reserves no ids in a registry that does not exist yet, but may have lost its first schemas.
            shard.state.reserved_id = site.failover_term * RESERVED_IDS
            result = _outcome(decide, shard.state, isinstance(request, ValidateSchemasRequest), waiter)
            if site.is_fenced and result.records and request.method == "POST" and shard.state.mode("") != "IMPORT":
                refusal = RegistryError(42205 if site.has_successor else TIMED_OUT, site.refusal)
                return CoordinatorResult(
                    replies=[(waiter, msgspec.structs.replace(refused(refusal), info=site.refusal_info))]
                )
            changes.extend(changes_of(result.records, shard.state))
            return result

        try:
            response = await shard.handle(request, decide_audited)
            outcome = "done" if response.status < 300 else outcome
            return response
        finally:
            for change in changes:
                self._audit.add(None if request.sender is None else Attempt(*request.sender), outcome, change)


def _to_response(response: RegistryResult) -> SchemasResponse:
    if response.document is None:
        return SchemasResponse(204, b"")
    body = response.document.encode() if isinstance(response.document, str) else msgspec.json.encode(response.document)
    return SchemasResponse(200, body)


def _outcome(
    decide: DecideSchemaRequest, table: SchemaTable, validate_only: bool, waiter: ResponseHandle
) -> CoordinatorResult[RegistryRecord, SchemasResponse]:
    try:
        response = decide(table)
    except RegistryError as refusal:
        return CoordinatorResult(replies=[(waiter, refused(refusal))])
    return CoordinatorResult([] if validate_only else list(response.records), [(waiter, _to_response(response))])
