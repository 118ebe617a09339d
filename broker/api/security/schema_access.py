"""Authorizes the requests to the schema registry.

Topic ACLs apply to subjects. ``orders-value`` and ``orders-key`` count as the topic ``orders``. Any other subject
counts as a topic of its own name, so that a team's prefixed ACL covers it. ``__schemas`` stands for the whole registry.

These rules apply to requests that name a subject. But consumers request a schema by its id, and then the
versions that it refers to. Such a request is allowed if the client may use one of the schema's *owners*: a subject
that has the schema, or whose schema refers to it, even indirectly. A hidden id looks like one that does not exist.

| owner | who may use it |
|---|---|
| ``TOPIC-value``, ``TOPIC-key``, ``TOPIC-RECORD`` of an existing topic | whoever may describe TOPIC or ``dlq.TOPIC`` |
| any other subject | whoever may describe a topic of that name |
| any other subject to which no schema refers | whoever may read a topic, within the subject's team prefix if any |
| all | whoever may describe ``__schemas`` |

The third row is for subjects that are named after records: nothing shows in which topics they are used. A new schema
may only refer to versions that its author may see, since otherwise a reference would reveal any schema.
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.common.dead_letters import application_topic, queue_topic
from ottla.protocol.error_codes import ErrorCode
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
from ottla.protocol.topic_names import topic_name_error
from ottla.raft.metadata.image import MetadataImage, Operation

from ...security.access import Caller

REFERENCES_MAX = 1_000
"""Limit of the references that are looked up for one request, because the caller may not describe their subjects."""
NO_SCHEMA = 40403
_WITHOUT_SUBJECT = (("schemas", "ids"), ("schemas", "guids"), ("schemas", "types"))


class _Unavailable(Exception):
    """A registry lookup that authorization needs has failed. ``response`` is passed on to the client."""

    def __init__(self, response: Response) -> None:
        super().__init__()
        self.response = response


def _topic_in(subject: str) -> str | None:
    """Return the topic of a subject ``TOPIC-key`` or ``TOPIC-value``, ignoring its schema context, or else None."""
    topic, _, ending = without_context(subject).rpartition("-")
    return topic if topic and ending in ("value", "key") else None


def _permission(operation: Operation, subject: str) -> tuple[Operation, str]:
    """Map an operation on a subject to the topic permission that it needs, as (operation, topic).

    An empty subject stands for the whole registry.
    """
    if topic := _topic_in(subject):
        return operation, topic
    if name := without_context(subject):  # a producer of a topic with this name does not own the subject
        return "alter" if operation == "write" else operation, name
    return operation, SCHEMA_TOPIC


def _needs(request: SchemasRequest) -> Iterator[tuple[Operation, str]]:
    """Yield each (operation, subject) that a request needs permission for, the strongest operation first."""
    path = split_path(request.path)[1]
    match path:
        case ("subjects" | "config" | "mode", subject, *_) | ("compatibility", _, subject, *_):
            pass
        case _:
            subject = ""
    if request.method not in ("GET", "POST"):
        # Mode IMPORT lets a client choose ids, which all subjects share.
        yield "alter", "" if path[:1] == ("mode",) else subject
    elif request.method == "POST" and path[:1] == ("subjects",) and path[2:] == ("versions",):
        yield "write", subject
    if path[:1] != ("associations",) and path[:2] not in _WITHOUT_SUBJECT:
        yield "describe", subject


def is_version_read(request: SchemasRequest) -> bool:
    """Return whether this requests one version of a subject, as a client does that follows a reference."""
    path = split_path(request.path)[1]
    is_version = len(path) >= 4 and (path[0], path[2]) == ("subjects", "versions")
    return request.method == "GET" and is_version and path[4:] in ((), ("schema",))


def _within_context(request: SchemasRequest) -> SchemasRequest:
    """Restrict a request for a schema id to one context, because only the owners in that context were authorized."""
    context = context_of(in_context(split_path(request.path)[0], request.query.get("subject", "")))
    query = {name: value for name, value in request.query.items() if name != "topic"}
    return replace(request, query=query | {"subject": in_context(context, "")})


def _all_pages(request: SchemasRequest) -> SchemasRequest:
    return replace(
        request, query={key: value for key, value in request.query.items() if key not in ("offset", "limit")}
    )


def _page(request: SchemasRequest, listed: list[Any]) -> Response:
    from ...coordinator.schemas.reads import page_of  # the registry is loaded at its first use
    from ...coordinator.schemas.requests import parse_request

    return SchemasResponse(200, msgspec.json.encode(page_of(parse_request(request), listed)))


class SchemaAccess:
    """Authorizes one client's requests to the schema registry. ``send`` sends a request without any check."""

    def __init__(
        self, caller: Caller, send: Callable[[SchemasRequest], Awaitable[Response]], image: Callable[[], MetadataImage]
    ) -> None:
        self._caller = caller
        self._send = send
        self._image = image
        self._readable: set[str] | None = None  # cached since the last wait, because finding out scans all ACL entries
        self._teams: list[str] = []

    async def handle(self, request: SchemasRequest) -> Response:
        """Authorize a registry request, forward it, and hide what the caller may not see. Raises ApiError."""
        path, require = split_path(request.path)[1], partial(self._require_all, request)
        try:
            if request.method == "GET" and path == ("subjects",) and not self._describes(SCHEMA_TOPIC):
                return await self._visible_subjects(request)
            if request.method == "GET" and path[:2] in (("schemas", "ids"), ("schemas", "guids")) and len(path) > 2:
                return await self._by_id(request, path)
            if is_version_read(request) and not self._may("describe", path[1]):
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
            with self._caller.while_authorized(lambda: self._require("describe", "")):
                return await self._send(request)
        response = await self._send(_all_pages(request))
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
        """Return whether to answer "not found" for a schema, when the caller may use none of its ``owners``."""
        if not owners:
            return self._caller.is_checked
        # This check reaches the audit log. In mode trial it notes the refusal, and permits the request.
        return not self._caller.is_permitted("describe", "topic", self._topic_of(owners[0].subject) or SCHEMA_TOPIC)

    def _visible_page(self, request: SchemasRequest, response: SchemasResponse, owners: list[SchemaOwner]) -> Response:
        """Return the requested page of a schema's subjects or versions, after the hidden ones are removed."""
        shared = {owner.subject for owner in owners if self._may_use(owner)}
        listed = [
            each
            for each in msgspec.json.decode(response.body)
            if (subject := each if isinstance(each, str) else each["subject"]) in shared or self._owns(subject)
        ]
        return _page(request, listed)

    async def _visible_subjects(self, request: SchemasRequest) -> Response:
        if not self._caller.is_checked:
            return await self._send(request)
        response = await self._send(_all_pages(request))
        if not isinstance(response, SchemasResponse) or response.status != 200:
            return response
        return _page(request, [each for each in msgspec.json.decode(response.body) if self._may("describe", each)])

    async def _referenced(self, request: SchemasRequest, require: Callable[[], None]) -> Response:
        """Serve a version of a subject that the caller may not describe, only if a visible schema refers to it."""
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
                self._require("describe", subject)

    # --- owners ------------------------------------------------------------------------------------------------------

    async def _find(
        self, schema: SchemasRequest, fits: Callable[[SchemaOwner], bool]
    ) -> tuple[list[SchemaOwner], bool]:
        """Return the subjects that own the schema, and whether ``fits`` accepts one of them. Raises _Unavailable.

        The first lookup may return cached owners. If none fits, the current owners are read from the registry's leader.
        """
        query = {name: value for name, value in schema.query.items() if name in ("subject", "topic", "deleted")}
        for requested in (query, {**query, "current": "true"}):
            found = await self._list(SchemasRequest("GET", (OWNERS, *schema.path), requested, b""))
            owners = msgspec.convert(found, list[SchemaOwner])
            if any(map(fits, owners)):
                return owners, True
        return owners, False

    async def _list(self, request: SchemasRequest) -> list[Any]:
        response = await self._send(request)
        self._readable = None
        if not isinstance(response, SchemasResponse) or response.status >= 500:
            raise _Unavailable(response)
        return msgspec.json.decode(response.body, type=list) if response.status == 200 else []

    # --- permissions -------------------------------------------------------------------------------------------------

    def _may_use(self, owner: SchemaOwner) -> bool:
        if (topic := self._topic_of(owner.subject)) is not None:
            dead_letters = queue_topic(topic)
            return self._describes(topic) or (dead_letters in self._image().topics and self._describes(dead_letters))
        name = without_context(owner.subject)
        return self._describes(name) or (not owner.is_referenced and self._reads_beside(name))

    def _reads_beside(self, subject: str) -> bool:
        """Return whether the caller may read at least one topic of the team that owns ``subject``.

        A team owns the names that start with its prefix. If no team owns the subject, any readable topic is enough.
        """
        if self._readable is None:
            allowing = [e for e in self._image().security.acls if (e.resource_type, e.permission) == ("topic", "allow")]
            names = {"*", *(entry.name for entry in allowing)}
            self._readable = {name for name in names if self._allows("read", name)}
            # Only the command for a team grants such a prefix, so other clusters keep their released behaviour.
            mark = application_topic("")
            own = (entry.name for entry in allowing if (entry.pattern_type, entry.operation) == ("prefixed", "all"))
            self._teams = [name.removeprefix(mark) for name in own if name.startswith(mark)]
        team = max((prefix for prefix in self._teams if subject.startswith(prefix)), key=len, default="")
        return any(name.startswith(team) for name in self._readable)

    def _owns(self, subject: str) -> bool:
        """Return whether the caller may describe the subject, the subject's topic, or the whole registry."""
        return self._may("describe", subject) or self._describes(self._topic_of(subject) or SCHEMA_TOPIC)

    def _topic_of(self, subject: str) -> str | None:
        topic = without_context(subject).rpartition("-")[0]
        return _topic_in(subject) or (topic if topic in self._image().topics else None)

    def _describes(self, topic: str) -> bool:
        return self._allows("describe", topic)

    def _allows(self, operation: Operation, topic: str) -> bool:
        """Return whether the ACLs allow the caller this operation on a topic, whatever the security mode is."""
        return self._caller.is_allowed(operation, "topic", topic, self._caller.host)

    def _may(self, operation: Operation, subject: str) -> bool:
        """Return whether the ACLs allow ``operation`` on a subject.

        A permission on the whole registry also counts, except for writes to ``TOPIC-key`` and ``TOPIC-value``.
        """
        by_registry = operation != "write" or _topic_in(subject) is None
        return self._allows(*_permission(operation, subject)) or (by_registry and self._allows(operation, SCHEMA_TOPIC))

    def _require_all(self, request: SchemasRequest) -> None:
        for operation, subject in _needs(request):
            self._require(operation, subject)

    def _require(self, operation: Operation, subject: str) -> None:
        """Raise ApiError if the caller lacks the permission. The error names the narrowest one that can be granted."""
        if self._may(operation, subject):
            return
        narrow = _permission(operation, subject)
        operation, topic = (operation, SCHEMA_TOPIC) if topic_name_error(narrow[1]) else narrow
        if not self._caller.is_permitted(operation, "topic", topic):
            message, info = self._caller.refusal(operation, "topic", topic)
            raise ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, message, info=info)
