"""Authorizes the requests of the SDK's protocol, before a handler looks anything up."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, get_args

from msgspec.structs import replace

from ottla.broker.security.authorizer import Filtered
from ottla.common.connect_topics import OFFSETS_TOPIC, TABLES_TOPIC, own_offsets_topic
from ottla.log.environment.file_region import Content
from ottla.log.model import TopicId
from ottla.protocol.connectors import ConnectAccess, ConnectAccessRequest
from ottla.protocol.dry_runs import ALL, CheckPermissionRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.frames import request_batches
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.produce import InitProducerIdRequest, ProduceRequest, ProduceResponse, ProduceResult
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.schemas import SchemasRequest
from ottla.protocol.security.requests import (
    AddTokenRequest,
    AlterUsersRequest,
    ListTokensRequest,
    ListTokensResponse,
    RemoveTokensRequest,
    SecurityRequest,
)
from ottla.raft.metadata.image import MetadataImage, Operation, ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

from ...errors import ApiError
from ...security.access import ANONYMOUS, Caller
from ..request_table import REQUESTS, is_change
from .hidden_topics import without_hidden_topics
from .permissions import PerName, in_trash
from .schema_access import SchemaAccess

AuthorizedResponse = tuple[Response, Sequence[Content]]
BeginRequest = Callable[[Request, memoryview], Awaitable[AuthorizedResponse]]

ERRORS: dict[ResourceType, ErrorCode] = {
    "topic": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    "group": ErrorCode.GROUP_AUTHORIZATION_FAILED,
    "transactional-id": ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
"""The error of a client that lacks a permission for a resource of this type. Other types get the cluster's error."""
UNKNOWN_ID = "this node does not know a topic with this id"
NOTHING = memoryview(b"")

_OF_ADMINISTRATORS = frozenset(get_args(SecurityRequest))
"""Requests with which an administrator secures the cluster. A trial does not list their senders as clients to migrate.
"""


class AuthorizedProduce(NamedTuple):
    """The part of a produce request that is allowed.

    ``complete`` adds the errors of the refused partitions to the response. It is None if the whole request is allowed.
    """

    request: ProduceRequest
    batches: list[memoryview]
    complete: Callable[[ProduceResponse], ProduceResponse] | None
    reason: str  # why the rest is refused, or ""


class RequestAuthorizer:
    """Authorizes the requests of one client, and passes the allowed ones to the handler ``begin``."""

    def __init__(self, caller: Caller, begin: BeginRequest, image: Callable[[], MetadataImage]) -> None:
        self.caller = caller
        self._begin = begin
        self._image = image

    def handles(self, request: Request) -> bool:
        """Return whether the request must go through this authorizer, as all must in security mode ``on``.

        In mode ``trial``, it is true for two kinds: SchemasRequest, because only the registry knows what mode ``on``
        would refuse, and ConnectAccessRequest, because this class answers it from the ACLs.
        """
        mode = self.caller.mode
        return mode == "on" or (mode == "trial" and isinstance(request, SchemasRequest | ConnectAccessRequest))

    def check_in_trial(self, request: Request) -> None:
        """In mode ``trial``, record the permissions that mode ``on`` would find missing. Nothing is refused."""
        if type(request) in _OF_ADMINISTRATORS or (isinstance(request, MetadataRequest) and request.topics == ()):
            return
        self.caller.note_login()
        match request:
            case ProduceRequest():
                self._refused("write", (target.topic_id for target in request.partitions))
                if request.transactional_id:
                    self.caller.is_permitted("write", "transactional-id", request.transactional_id)
            case MetadataRequest():
                for name in request.topics or ():
                    may = self.caller.is_permitted("describe", "topic", name)
                    if may and request.allow_auto_create and name not in self._image().topics:
                        self.caller.is_permitted("create", "topic", name, or_cluster=True)
            case SchemasRequest() | FetchRequest():
                pass  # see ``handles`` and ``unreadable``
            case _:
                with suppress(ApiError):  # of an unknown topic id
                    self._require(request)

    def _refusal(self, operation: Operation, resource: ResourceType, name: str) -> ApiError:
        error = ERRORS.get(resource, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        message, info = self.caller.refusal(operation, resource, name)
        return ApiError(error, message, info=info)

    # --- requests that are allowed as a whole or not at all ----------------------------------------------------------

    def begin(self, request: Request, body: memoryview) -> Awaitable[AuthorizedResponse]:
        """Authorize and handle any request but Produce and Fetch. Raises BadFrame if ``body`` does not match it."""
        assert not isinstance(request, FetchRequest)
        request_batches(request, body)
        return self._handle(request, body)

    async def _handle(self, request: Request, body: memoryview) -> AuthorizedResponse:
        try:
            if isinstance(request, MetadataRequest):
                return await self._metadata(request), []
            if isinstance(request, SchemasRequest):
                access = SchemaAccess(self.caller, self._call, self._image)
                return await access.handle(request), []
            self._require(request)
            if is_change(request):
                response, parts = await self._begin(request, body)
            else:
                with self.caller.while_authorized(partial(self._require, request)):
                    response, parts = await self._begin(request, NOTHING)
        except ApiError as refused:
            return ErrorResponse(refused.error, str(refused), info=refused.info), []
        response = await without_hidden_topics(response, self.caller, self._image())
        return self._visible(request, response), parts

    async def _call(self, request: Request) -> Response:
        return (await self._begin(request, NOTHING))[0]

    def _has_only_own_tokens(self, request: Request) -> bool:
        """Return whether the request only manages the tokens of a caller with a password. That needs no ACL."""
        login = self.caller.login
        if login is None or not login.by_password:
            return False
        if isinstance(request, RemoveTokensRequest):
            stored = self._image().security.tokens
            return all(digest in stored and stored[digest].user == login.user for digest in request.digests)
        return isinstance(request, ListTokensRequest) or (
            isinstance(request, AddTokenRequest) and login.user == request.user
        )

    def _is_own_password(self, request: AlterUsersRequest) -> bool:
        """Return whether the request changes only the caller's own password, and the caller has proved the old one.

        A node that forwards the request for an HTTP client has checked the old password.
        """
        if len(request.changes) != 1 or self.caller.principal != f"User:{(change := request.changes[0]).name}":
            return False
        if not change.known or change.is_super is not None or change.without or not change.credentials:
            return False
        if change.user_id is not None:  # an earlier user's id would make that user's certificates valid again
            return False
        if self.caller.login is not None:
            return self.caller.login.by_password
        return self.caller.principal != ANONYMOUS

    def _require(self, request: Request) -> None:
        """Raise ApiError if the client lacks a permission that the request needs."""
        may, image = self.caller.is_permitted, self._image()
        if isinstance(request, InitProducerIdRequest):
            if not self.caller.may_with_any("write", "topic") and not may("idempotent-write", "cluster", CLUSTER):
                raise self._refusal("idempotent-write", "cluster", CLUSTER)
            return
        if self._has_only_own_tokens(request):
            return
        if isinstance(request, CheckPermissionRequest):
            self._require_named(request)
            return
        if isinstance(request, AlterUsersRequest) and self._is_own_password(request):
            return
        for need in REQUESTS[type(request)].permissions:
            if isinstance(need, PerName):
                for name in need.names(request, image):
                    if name is None:
                        raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, UNKNOWN_ID)
                    if not may(need.operation, need.resource, name, or_cluster=need.or_cluster):
                        if need.names is in_trash and not self.caller.may("describe", "topic", name):
                            reason = "this user may not read the topic with this id"  # its name is hidden
                            raise ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, reason)
                        raise self._refusal(need.operation, need.resource, name)

    def _require_named(self, request: CheckPermissionRequest) -> None:
        """Handle CheckPermission: raise ApiError if the client lacks the permission that it asks about.

        The error never reveals the name of a topic that is hidden from the client.
        """
        operation, resource, name = request.operation, request.resource_type, request.name
        if request.quietly:  # in mode trial, using a missing permission would mark the client as not ready
            is_permitted = self.caller.mode == "open" or self.caller.is_allowed(
                operation, resource, name, self.caller.host
            )
        elif (resource, name) == ("topic", ALL):
            lacking = (topic for topic in self._image().topics if not self.caller.may(operation, resource, topic))
            is_permitted = not any(lacking)
        else:
            is_permitted = self.caller.is_permitted(operation, resource, CLUSTER if resource == "cluster" else name)
        if not is_permitted:
            raise self._refusal(operation, resource, name)

    def _visible(self, request: Request, response: Response) -> Response:
        """Return the response without the elements that the client may not see."""
        if isinstance(response, ErrorResponse):
            return response
        if isinstance(request, ConnectAccessRequest) and isinstance(response, ConnectAccess):
            return self._connect_access(request.connector, response.has_own_offsets)
        may = self.caller.may
        if isinstance(response, ListTokensResponse) and not may("describe", "cluster", CLUSTER):
            return ListTokensResponse(
                tuple(each for each in response.tokens if f"User:{each.user}" == self.caller.principal)
            )
        for need in REQUESTS[type(request)].permissions:
            if isinstance(need, Filtered) and not (need.or_cluster and may(need.operation, "cluster", CLUSTER)):
                elements = getattr(response, need.array)
                shown = tuple(
                    each for each in elements if may(need.operation, need.resource, getattr(each, need.field))
                )
                response = replace(response, **{need.array: shown})
        return response

    def _connect_access(self, connector: str, has_own_offsets: bool) -> ConnectAccess:
        """Return the client's permissions on the internal topics in which Connect stores offsets and tables."""
        caller, own = self.caller, own_offsets_topic(connector)

        def allows(operation: Operation, topic: str) -> bool:
            return caller.is_allowed(operation, "topic", topic, caller.host)

        is_free = not caller.is_checked and not allows("write", own)  # a trial moves no positions to a forbidden topic
        reads = is_free or allows("read", OFFSETS_TOPIC)
        return ConnectAccess(
            has_own_offsets and (reads or allows("describe", own)),
            reads,
            is_free or allows("write", OFFSETS_TOPIC),
            allows("read", TABLES_TOPIC),
            allows("write", TABLES_TOPIC),
        )

    # --- metadata ----------------------------------------------------------------------------------------------------

    async def _metadata(self, request: MetadataRequest) -> Response:
        """Describe the topics that the client may see. A hidden topic gets the same error, existing or not."""
        may, named = self.caller.may, request.topics
        seen = None
        if named is not None:
            seen = tuple(name for name in named if self.caller.is_permitted("describe", "topic", name))
        response = await self._call(replace(request, topics=seen, allow_auto_create=False))
        if not isinstance(response, MetadataResponse):
            return response
        if named is None:
            topics = tuple(topic for topic in response.topics if may("describe", "topic", topic.name))
            return replace(response, topics=topics)
        found = {topic.name: topic for topic in response.topics if may("describe", "topic", topic.name)}
        if request.allow_auto_create:
            response = await self._create_missing(request, response, found)
        shown = (found.get(name) or self._hidden(name, "describe") for name in named)
        return replace(response, topics=tuple(shown))

    async def _create_missing(
        self, request: MetadataRequest, response: MetadataResponse, found: dict[str, TopicMetadata]
    ) -> MetadataResponse:
        """Auto-create the missing topics that the client may create, and put the outcome of each into ``found``."""
        missing = [name for name, topic in found.items() if topic.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
        may = self.caller.is_permitted
        creatable = tuple(name for name in missing if may("create", "topic", name, or_cluster=True))
        found |= {name: self._hidden(name, "create") for name in missing if name not in creatable}
        if creatable:
            created = await self._call(replace(request, topics=creatable))
            if isinstance(created, MetadataResponse):
                found |= {topic.name: topic for topic in created.topics}
                return created
        return response

    def _hidden(self, name: str, operation: Operation) -> TopicMetadata:
        refused = self._refusal(operation, "topic", name)
        return TopicMetadata(refused.error, name, None, message=str(refused), info=refused.info)

    # --- partitions that are allowed one by one ----------------------------------------------------------------------

    def _refused(self, operation: Operation, topic_ids: Iterable[TopicId]) -> dict[TopicId, ApiError]:
        image, refused = self._image(), dict[TopicId, ApiError]()
        for topic_id in set(topic_ids):
            topic = image.topic_by_id(topic_id)
            if topic is None:
                refused[topic_id] = ApiError(ErrorCode.UNKNOWN_TOPIC_ID, UNKNOWN_ID)
            elif not self.caller.is_permitted(operation, "topic", topic.name):
                refused[topic_id] = self._refusal(operation, "topic", topic.name)
        return refused

    def unreadable(self, topic_ids: Iterable[TopicId]) -> dict[TopicId, ApiError]:
        """Return the topics of a fetch session that the client may not read, and why."""
        mode = self.caller.mode
        refused = {} if mode == "open" else self._refused("read", topic_ids)  # a trial only notes them
        return refused if mode == "on" else {}

    def permitted(self, request: ProduceRequest, batches: list[memoryview]) -> AuthorizedProduce:
        """Return the part of a produce request that the client may write."""
        refused = self._refused("write", (target.topic_id for target in request.partitions))
        name = request.transactional_id
        if name and not self.caller.is_permitted("write", "transactional-id", name):
            cause = self._refusal("write", "transactional-id", name)
            refused = dict.fromkeys((target.topic_id for target in request.partitions), cause)
        if not refused:
            return AuthorizedProduce(request, batches, None, "")
        kept = [index for index, target in enumerate(request.partitions) if target.topic_id not in refused]
        targets = request.partitions

        def complete(response: ProduceResponse) -> ProduceResponse:
            results = iter(response.partitions)
            return ProduceResponse(
                tuple(
                    next(results)
                    if (reason := refused.get(target.topic_id)) is None
                    else ProduceResult(
                        target.topic_id, target.partition, reason.error, message=str(reason), info=reason.info
                    )
                    for target in targets
                )
            )

        allowed = replace(request, partitions=tuple(targets[index] for index in kept))
        reason = next((str(reason) for reason in refused.values()), "")
        return AuthorizedProduce(allowed, [batches[index] for index in kept], complete, reason)
