"""Hides schemas from users who may use no topic or subject with them.

The table of permissions covers requests that name a subject. But consumers request a schema by its id, and then for
the versions that it refers to. Such a request is allowed if one of the schema's *owners* is: a subject that has the
schema, or one whose schema refers to it, also through others. A hidden id looks like one that does not exist.

| owner | who may use it |
|---|---|
| ``TOPIC-value``, ``TOPIC-key``, ``TOPIC-RECORD`` of an existing topic | whoever may describe it, or ``dlq.TOPIC`` |
| any other subject to which no schema refers | whoever may read some topic |
| all | whoever may describe ``__schemas`` |

The second row is for subjects that are named after records: nothing shows in which topics they are used. A new schema
may only refer to versions that its author may see, since otherwise a reference would reveal any schema.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import SCHEMA_OWNERS_LEVEL
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.requests import Response
from ottla.protocol.schemas import (
    OWNERS,
    SchemaOwner,
    SchemasRequest,
    SchemasResponse,
    context_of,
    in_context,
    split_path,
    without_context,
)
from ottla.protocol.security.refusals import refusal_text
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import MetadataImage

from ...security.access import Caller
from ..share import DEAD_LETTERS
from .permissions import schema_topic

REFERENCES_MAX = 1_000
"""Limit of the references that are looked up for one request, because the caller may not describe their subjects."""
NO_SCHEMA = 40403


class _Unavailable(Exception):
    """The registry returned an error for a look-up. Its response goes to the client."""

    def __init__(self, response: Response) -> None:
        super().__init__()
        self.response = response


def is_version_read(request: SchemasRequest) -> bool:
    """Return whether this requests one version of a subject, as a client does that follows a reference."""
    path = split_path(request.path)[1]
    is_version = len(path) >= 4 and (path[0], path[2]) == ("subjects", "versions")
    return request.method == "GET" and is_version and path[4:] in ((), ("schema",))


def _within_context(request: SchemasRequest) -> SchemasRequest:
    """Return a request for an id that searches no other context, so that it fits the owners in its own."""
    context = context_of(in_context(split_path(request.path)[0], request.query.get("subject", "")))
    query = {name: value for name, value in request.query.items() if name != "topic"}
    return replace(request, query=query | {"subject": in_context(context, "")})


class SchemaAccess:
    """Authorizes one client's requests to the schema registry. ``send`` sends a request without any check."""

    def __init__(
        self, caller: Caller, send: Callable[[SchemasRequest], Awaitable[Response]], image: Callable[[], MetadataImage]
    ) -> None:
        self._caller = caller
        self._send = send
        self._image = image
        self._reads_some: bool | None = None  # cached since the last wait, because finding out scans all ACL entries

    async def handle(self, request: SchemasRequest, require: Callable[[], None]) -> Response:
        """Handle a request. ``require`` applies the table of permissions. Raises ApiError."""
        path = split_path(request.path)[1]
        try:
            if request.method == "GET" and path[:2] in (("schemas", "ids"), ("schemas", "guids")) and len(path) > 2:
                return await self._by_id(request, path)
            if is_version_read(request) and not self._describes(schema_topic(path[1])):
                return await self._referenced(request, require)
            require()
            if request.method == "POST":
                await self._check_references(request)
        except _Unavailable as unavailable:
            return unavailable.response
        if request.method != "GET":
            return await self._send(request)
        with self._caller.while_authorized(require):
            return await self._send(request)

    # --- requests ----------------------------------------------------------------------------------------------------

    async def _by_id(self, request: SchemasRequest, path: tuple[str, ...]) -> Response:
        lists_subjects = path[3:] in (("subjects",), ("versions",))
        if self._describes(SCHEMA_TOPIC) or (lists_subjects and not self._caller.is_checked):
            with self._caller.while_authorized(lambda: self._require(SCHEMA_TOPIC)):
                return await self._send(request)
        if not lists_subjects and level_to_use(self._image()) < SCHEMA_OWNERS_LEVEL:
            request = _within_context(request)
        query = {name: value for name, value in request.query.items() if name not in ("offset", "limit")}
        response = await self._send(replace(request, query=query))
        schema = replace(request, path=request.path[: len(request.path) - len(path) + 3])
        if lists_subjects:
            schema = _within_context(schema)
        owners, is_visible = await self._find(schema, self._may_use)
        if not is_visible and self._hides(owners):
            what = "id" if path[1] == "ids" else "GUID"
            missing = {"error_code": NO_SCHEMA, "message": f"no schema has the {what} {path[2][:40]}", "hint": ""}
            return SchemasResponse(404, msgspec.json.encode(missing))
        if not lists_subjects or not isinstance(response, SchemasResponse) or response.status != 200:
            return response
        return self._visible_page(request, response, owners)

    def _hides(self, owners: list[SchemaOwner]) -> bool:
        """Return whether to hide a schema of which the caller may use no owner."""
        if not owners:
            return self._caller.is_checked
        # This check reaches the audit log. In mode trial it notes the refusal, and permits the request.
        return not self._caller.is_permitted("describe", "topic", self._topic_of(owners[0].subject) or SCHEMA_TOPIC)

    def _visible_page(self, request: SchemasRequest, response: SchemasResponse, owners: list[SchemaOwner]) -> Response:
        """Return the requested page of a schema's subjects or versions, after the hidden ones are removed."""
        from ...coordinator.schemas.reads import page_of  # the registry is loaded at its first use
        from ...coordinator.schemas.requests import parse_request

        shared = {owner.subject for owner in owners if self._may_use(owner)}
        listed = [
            each
            for each in msgspec.json.decode(response.body)
            if (subject := each if isinstance(each, str) else each["subject"]) in shared or self._owns(subject)
        ]
        return SchemasResponse(200, msgspec.json.encode(page_of(parse_request(request), listed)))

    async def _referenced(self, request: SchemasRequest, require: Callable[[], None]) -> Response:
        """Return a version of a subject that the caller may not describe, if a visible schema refers to it."""
        response = await self._send(request)
        version = replace(request, path=request.path[:-1]) if len(split_path(request.path)[1]) > 4 else request
        if not (await self._find(version, lambda owner: owner.refers and self._may_use(owner)))[1]:
            require()
        return response

    async def _check_references(self, request: SchemasRequest) -> None:
        """Raise ApiError if the schema in the request refers to a version that the caller may not see."""
        if self._describes(SCHEMA_TOPIC):
            return
        from ...coordinator.schemas.records import RegistryError
        from ...coordinator.schemas.requests import given_in, parse_request

        requested = parse_request(request)
        try:
            references = given_in(requested).references or ()
        except RegistryError:  # the registry refuses it for the same reason
            return
        context = context_of(
            "".join(requested.path[2:3] if requested.path[:1] == ("compatibility",) else requested.path[1:2])
        )
        versions = {(in_context(context, each.subject), each.version) for each in references}
        foreign = sorted((subject, number) for subject, number in versions if not self._owns(subject))
        for index, (subject, number) in enumerate(foreign):
            version = SchemasRequest("GET", ("subjects", subject, "versions", str(number)), {}, b"")
            if index >= REFERENCES_MAX or not (await self._find(version, self._may_use))[1]:
                self._require(schema_topic(subject))

    # --- owners ------------------------------------------------------------------------------------------------------

    async def _find(
        self, schema: SchemasRequest, fits: Callable[[SchemaOwner], bool]
    ) -> tuple[list[SchemaOwner], bool]:
        """Return the owners of the requested schema, and whether one fits. Raises _Unavailable.

        Nodes cache owners. So before a refusal, the current ones are read from the registry's leader.
        """
        if level_to_use(self._image()) < SCHEMA_OWNERS_LEVEL:
            owners = await self._direct_owners(schema)
            return owners, any(map(fits, owners))
        query = {name: value for name, value in schema.query.items() if name in ("subject", "topic", "deleted")}
        for requested in (query, {**query, "current": "true"}):
            found = await self._list(SchemasRequest("GET", (OWNERS, *schema.path), requested, b""))
            owners = msgspec.convert(found, list[SchemaOwner])
            if any(map(fits, owners)):
                return owners, True
        return owners, False

    async def _direct_owners(self, schema: SchemasRequest) -> list[SchemaOwner]:
        """Return the subjects that have the schema, with the requests that earlier releases know."""
        context, path = split_path(schema.path)
        if path[0] == "subjects":
            return [SchemaOwner(in_context(context, path[1]))]
        context = context_of(in_context(context, schema.query.get("subject", "")))
        ids: Iterable[Any] = [{"context": context, "id": path[2]}]
        if path[1] == "guids":
            ids = await self._list(SchemasRequest("GET", (*path, "ids"), {}, b""))
        owners: list[SchemaOwner] = []
        for each in ids:
            of_id = ("contexts", each["context"], "schemas", "ids", str(each["id"]), "subjects")
            owners += map(SchemaOwner, await self._list(SchemasRequest("GET", of_id, {"deleted": "true"}, b"")))
        return owners

    async def _list(self, request: SchemasRequest) -> list[Any]:
        """Return the list that the registry returns, which is empty for what does not exist. Raises _Unavailable."""
        response = await self._send(request)
        self._reads_some = None
        if not isinstance(response, SchemasResponse) or response.status >= 500:
            raise _Unavailable(response)
        return msgspec.json.decode(response.body, type=list) if response.status == 200 else []

    # --- permissions -------------------------------------------------------------------------------------------------

    def _may_use(self, owner: SchemaOwner) -> bool:
        if (topic := self._topic_of(owner.subject)) is not None:
            dead_letters = DEAD_LETTERS + topic
            return self._describes(topic) or (dead_letters in self._image().topics and self._describes(dead_letters))
        if self._reads_some is None:
            self._reads_some = self._caller.is_allowed_with_any("read", "topic")
        return self._reads_some and not owner.is_referenced

    def _owns(self, subject: str) -> bool:
        """Return whether the subject belongs to a topic that the caller may describe."""
        return self._describes(self._topic_of(subject) or SCHEMA_TOPIC)

    def _topic_of(self, subject: str) -> str | None:
        if (topic := schema_topic(subject)) != SCHEMA_TOPIC:
            return topic
        topic = without_context(subject).rpartition("-")[0]
        return topic if topic in self._image().topics else None

    def _describes(self, topic: str) -> bool:
        """Return whether the ACLs let the caller describe a topic. In mode ``trial``, they decide what is noted."""
        return self._caller.is_allowed("describe", "topic", topic, self._caller.host)

    def _require(self, topic: str) -> None:
        if not self._caller.is_permitted("describe", "topic", topic):
            reason = refusal_text(self._caller.principal, "describe", "topic", topic)
            raise ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, reason)
