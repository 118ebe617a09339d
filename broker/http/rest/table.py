"""All requests of the REST API. Routing, the checks of input, and the OpenAPI document come from this table."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec

from . import (
    acls,
    client_metrics,
    clients,
    clusters,
    group_changes,
    history,
    nodes,
    quotas,
    search,
    security,
    topics,
    users,
)
from .access_answers import (
    AclDecision,
    AclList,
    Entries,
    Mode,
    NewAcls,
    NewSecret,
    NewToken,
    NewUser,
    QuotaLimits,
    QuotaList,
    RefusalList,
    SecurityState,
    TokenList,
    UserChanges,
    UserList,
)
from .answers import (
    ClusterState,
    Done,
    MorePartitions,
    NewTopic,
    OffsetMoves,
    SeekTo,
    SettingChanges,
    TopicList,
    TopicState,
)
from .client_metrics import MetricsOfClient, ReportingList
from .clients import ClientList
from .clusters import NoQuery
from .history import Figures, HistoryQuery
from .lists import ListQuery, PartQuery
from .programs import applications, connectors
from .programs.applications import ApplicationList, ApplicationState
from .programs.connectors import (
    ConnectorList,
    ConnectorQuery,
    ConnectorState,
    OfWorkers,
    SourcePositions,
)
from .search import Found, SearchQuery
from .topics import DryRun


class Route(NamedTuple):
    """A request. ``handler`` gets the door, the query, the body if there is one, and the names in the path."""

    method: str
    path: str
    handler: Callable[..., Awaitable[msgspec.Struct]]
    query: type[msgspec.Struct]
    body: type[msgspec.Struct] | None
    answer: type[msgspec.Struct]

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (self.handler.__doc__ or "").partition("\n")[0]


TOPIC, GROUP, CONNECTOR = "/v1/topics/{topic}", "/v1/groups/{group}", "/v1/connectors/{connector}"
TABLE: tuple[Route, ...] = (
    Route("GET", "/v1/cluster", clusters.show_cluster, NoQuery, None, ClusterState),
    Route("GET", "/v1/history", history.show_history, HistoryQuery, None, Figures),
    Route("POST", "/v1/nodes/{node}/drain", nodes.drain, NoQuery, None, Done),
    Route("POST", "/v1/nodes/{node}/undrain", nodes.undrain, NoQuery, None, Done),
    Route("GET", "/v1/topics", topics.list_topics, ListQuery, None, TopicList),
    Route("POST", "/v1/topics", topics.create_topic, NoQuery, NewTopic, TopicState),
    Route("GET", TOPIC, topics.show_topic, NoQuery, None, TopicState),
    Route("DELETE", TOPIC, topics.delete_topic, DryRun, None, Done),
    Route("PATCH", f"{TOPIC}/configs", topics.change_settings, DryRun, SettingChanges, Done),
    Route("POST", f"{TOPIC}/partitions", topics.add_partitions, NoQuery, MorePartitions, TopicState),
    Route("GET", f"{TOPIC}/search", search.search, SearchQuery, None, Found),
    Route("DELETE", GROUP, group_changes.delete_group, DryRun, None, Done),
    Route("POST", f"{GROUP}/offsets", group_changes.seek, DryRun, SeekTo, OffsetMoves),
    Route("GET", "/v1/connectors", connectors.list_connectors, ConnectorQuery, None, ConnectorList),
    Route("GET", CONNECTOR, connectors.show_connector, OfWorkers, None, ConnectorState),
    Route("DELETE", CONNECTOR, connectors.remove, OfWorkers, None, Done),
    Route("GET", f"{CONNECTOR}/offsets", connectors.list_positions, ConnectorQuery, None, SourcePositions),
    Route("POST", f"{CONNECTOR}/pause", connectors.pause, OfWorkers, None, Done),
    Route("POST", f"{CONNECTOR}/resume", connectors.resume, OfWorkers, None, Done),
    Route("POST", f"{CONNECTOR}/stop", connectors.stop, OfWorkers, None, Done),
    Route("POST", f"{CONNECTOR}/restart", connectors.restart, OfWorkers, None, Done),
    Route("GET", "/v1/streams", applications.list_applications, PartQuery, None, ApplicationList),
    Route("GET", "/v1/streams/{application}", applications.show_application, NoQuery, None, ApplicationState),
    Route("GET", "/v1/clients", clients.list_clients, PartQuery, None, ClientList),
    Route("GET", "/v1/client-metrics", client_metrics.list_reporting, PartQuery, None, ReportingList),
    Route("GET", "/v1/client-metrics/{instance}", client_metrics.show_metrics, NoQuery, None, MetricsOfClient),
    Route("GET", "/v1/security", security.show_security, NoQuery, None, SecurityState),
    Route("POST", "/v1/security", security.set_mode, NoQuery, Mode, Done),
    Route("GET", "/v1/refusals", security.list_refusals, NoQuery, None, RefusalList),
    Route("DELETE", "/v1/refusals", security.forget_refusals, NoQuery, None, Done),
    Route("GET", "/v1/users", users.list_users, PartQuery, None, UserList),
    Route("POST", "/v1/users", users.add_user, NoQuery, NewUser, Done),
    Route("PATCH", "/v1/users/{user}", users.change_user, NoQuery, UserChanges, Done),
    Route("DELETE", "/v1/users/{user}", users.remove_user, NoQuery, None, Done),
    Route("GET", "/v1/tokens", users.list_tokens, PartQuery, None, TokenList),
    Route("POST", "/v1/tokens", users.add_token, NoQuery, NewToken, NewSecret),
    Route("DELETE", "/v1/tokens/{token}", users.remove_token, NoQuery, None, Done),
    Route("GET", "/v1/acls", acls.list_acls, acls.AclQuery, None, AclList),
    Route("POST", "/v1/acls", acls.grant, NoQuery, NewAcls, Entries),
    Route("DELETE", "/v1/acls", acls.revoke, acls.Revoked, None, Entries),
    Route("GET", "/v1/acls/test", acls.test_acl, acls.Question, None, AclDecision),
    Route("GET", "/v1/quotas", quotas.list_quotas, PartQuery, None, QuotaList),
    Route("POST", "/v1/quotas", quotas.set_quota, NoQuery, QuotaLimits, Done),
    Route("DELETE", "/v1/quotas", quotas.remove_quota, quotas.QuotaEntityQuery, None, Done),
)
BY_ROUTE = {(route.method, route.path): route for route in TABLE}


def document() -> dict[str, Any]:
    """Return the OpenAPI document."""
    from .answers import Problem

    types: set[type[msgspec.Struct]] = {Problem}
    for route in TABLE:
        types |= {each for each in (route.query, route.body, route.answer) if each is not None}
    ordered = sorted(types, key=lambda each: each.__name__)
    schemas, components = msgspec.json.schema_components(ordered, ref_template="#/components/schemas/{name}")
    reference = dict(zip(ordered, schemas, strict=True))
    failed = {"description": "An error", "content": {"application/problem+json": {"schema": reference[Problem]}}}
    paths: dict[str, dict[str, Any]] = {}
    for route in TABLE:
        named = [part[1:-1] for part in route.path.split("/") if part.startswith("{")]
        parameters = [{"name": name, "in": "path", "required": True, "schema": {"type": "string"}} for name in named]
        query = components[route.query.__name__].get("properties", {})
        parameters += [{"name": name, "in": "query", "schema": schema} for name, schema in query.items()]
        operation: dict[str, Any] = {
            "summary": route.summary,
            "operationId": route.handler.__name__,
            "parameters": parameters,
            "responses": {
                "200": {
                    "description": "The answer",
                    "content": {"application/json": {"schema": reference[route.answer]}},
                },
                "default": failed,
            },
        }
        if route.body is not None:
            body = {"required": True, "content": {"application/json": {"schema": reference[route.body]}}}
            operation["requestBody"] = body
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "Ottla", "version": "1"},
        "paths": paths,
        "components": {"schemas": components},
    }
