"""Consumer groups as JSON: the list of groups, and one group with its lag. The node reads them through the SDK."""

from collections.abc import Awaitable, Callable, Mapping

from aiohttp import web

from ottla.client.admin import Admin
from ottla.client.administration.group_descriptions import group_document, listed_document
from ottla.client.client import Client
from ottla.client.errors import RequestFailed
from ottla.common.scheduling import map_in_turns
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode

from .problem import invalid_request, json_response, problem


class GroupHandlers:
    """The handlers of `GET /v1/groups`. The documents have the names of ``ottla group -o json``.

    ``client`` returns a client that sends requests in the caller's name.
    """

    def __init__(self, client: Callable[[], Awaitable[Client]]) -> None:
        self._client = client

    async def list(self, request: web.Request) -> web.Response:
        """List all groups of the cluster, and the nodes that did not respond."""
        if request.query:
            return takes_no_parameters(request)
        found = await (await self._admin()).list_groups()
        unanswered = unanswered_nodes(found.unanswered)
        return json_response({"groups": await map_in_turns(listed_document, found.groups), "unanswered": unanswered})

    async def show(self, request: web.Request) -> web.Response:
        """Return one group: its members, committed offsets and lag."""
        if request.query:
            return takes_no_parameters(request)
        try:
            described = await (await self._admin()).describe_group(request.match_info["group"])
        except RequestFailed as error:
            if error.error is ErrorCode.GROUP_ID_NOT_FOUND:
                return problem(404, error.code, str(error.args[0]), hint="List the groups: GET /v1/groups")
            raise
        return json_response(group_document(described, (await self._client()).cluster.time.now_ms()))

    async def _admin(self) -> Admin:
        return (await self._client()).admin


def unanswered_nodes(problems: Mapping[BrokerId, str]) -> list[dict[str, object]]:
    """Return the nodes that did not respond, each with the reason, as JSON."""
    return [{"node": node, "problem": problem} for node, problem in sorted(problems.items())]


def takes_no_parameters(request: web.Request) -> web.Response:
    """Return the error response for a request with query parameters, on a path that accepts none."""
    name = min(request.query)
    return invalid_request(f"unknown parameter {name[:50]!r}; this path takes none")
