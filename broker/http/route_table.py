"""One row for each route of the HTTP port: its handler, its permission and its audit rule.

The listeners serve only these routes. A row selects its handler with a function, because most handlers are loaded at
their first use. Permissions are enforced only in security mode ``on``.
"""

import re
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

from ottla.protocol.frames import STREAM_PATH
from ottla.raft.consensus.snapshot_transfer import SNAPSHOT_PATH
from ottla.raft.consensus.transport import RAFT_PATH
from ottla.raft.membership.bootstrap import BOOTSTRAP_PATH
from ottla.raft.membership.joining import JOIN_PATH
from ottla.raft.membership.observer_fetch import TAIL_PATH
from ottla.raft.membership.unsafe_recovery import RECOVERY_PATH
from ottla.raft.metadata.image import Operation, ResourceType

from ..peers.node_streams import CLIENT_PATH, CONTROL_PATH, COORDINATOR_PATH, REPLICA_PATH
from ..security.audit import Audited


class RouteProtection(Enum):
    """How a route is protected if it needs no ACL permission on the cluster resource."""

    PUBLIC = auto()  # no permission is needed
    PROOF = auto()  # the handler demands a proof that the other side knows the cluster's secret
    BOOTSTRAP = auto()  # the same, also without TLS: a node that joins a cluster does not know its mode yet
    IN_CALLERS_NAME = auto()  # the handler sends SDK requests in the caller's name, and the nodes check each of them


class ClusterPermission(NamedTuple):
    """The caller needs this permission for the cluster."""

    operation: Operation


class Server(NamedTuple):
    """A handler of the ``HttpServer``."""

    select: Callable[[Any], Any]


class Peer(NamedTuple):
    """A handler of the node's ``Components``, which serves other nodes even before this one is ready."""

    select: Callable[[Any], Any]


class Sdk(NamedTuple):
    """A handler of the caller's ``UserHandlers``, which is a client of the cluster."""

    select: Callable[[Any], Any]


class Rest(NamedTuple):
    """A function in a module of rest/. Its annotations define the query, the body and the response."""

    select: Callable[[Any], Any]


class Route(NamedTuple):
    """How a node serves one method and path. HEAD counts as GET.

    A request that ``delivers`` records ends when the caller loses ``read`` for one of these resources in its path. The
    checks of the other nodes are not enough for this, since the handlers read ahead.
    """

    method: str
    path: str
    handler: Server | Peer | Sdk | Rest
    protection: RouteProtection | ClusterPermission
    audit: Audited
    delivers: tuple[ResourceType, ...] = ()

    @property
    def ends_with_connection(self) -> bool:
        """Whether a disconnect cancels the handler. A change of the cluster may have several steps, and is finished."""
        return isinstance(self.handler, Sdk | Rest) and self.audit in (Audited.READ, Audited.ROUTINE)

    @property
    def pattern(self) -> str:
        """The path for aiohttp's router."""
        patterns = _PATTERNS | (_NUMBERS if self.path == _ABORT_HANGING else {})
        return re.sub(r"(?<={)\w+", lambda it: f"{it[0]}:{patterns[it[0]]}" if it[0] in patterns else it[0], self.path)


_PATTERNS = {"name": ".+", "rest": "(?:/.*)?", "key": "[^/]*"}
_PATTERNS |= dict.fromkeys(("group", "id", "user", "connector", "application", "instance", "mirror"), "[^/]+")
"""By default, aiohttp takes no braces in a part of the path."""
_NUMBERS = {"partition": "[0-9]{1,9}", "producer": "[0-9]{1,18}"}
SCHEMA_PATHS = tuple(
    f"/{name}{{rest}}"
    for name in ("subjects", "schemas", "config", "mode", "compatibility", "contexts", "associations")
)
CHANGE_ACCESS = ("/v1/security", "/v1/users", "/v1/tokens", "/v1/acls")
"""The beginnings of the paths with which users, tokens and permissions are changed."""
KEY_PATH = "/v1/topics/{topic}/keys/{key}"
_QUEUE = "/v1/queues/{topic}/groups/{group}"
_CONNECTOR = "/v1/connectors/{connector}"
_TOPIC = "/v1/topics/{topic}"
_ABORT_HANGING = "/v1/hanging-transactions/{topic}/{partition}/{producer}/abort"
_OF_TOPIC: tuple[ResourceType, ...] = ("topic",)

PUBLIC, PROOF, BOOTSTRAP = RouteProtection.PUBLIC, RouteProtection.PROOF, RouteProtection.BOOTSTRAP
AS_CALLER, DESCRIBE, ALTER = RouteProtection.IN_CALLERS_NAME, ClusterPermission("describe"), ClusterPermission("alter")
READ, ROUTINE, BY_REQUESTS, BY_HANDLER = Audited.READ, Audited.ROUTINE, Audited.BY_REQUESTS, Audited.BY_HANDLER

OF_NODES = (
    Route("POST", BOOTSTRAP_PATH, Server(lambda to: to.bootstrap.handle), BOOTSTRAP, ROUTINE),
    Route("POST", JOIN_PATH, Server(lambda to: to.joining.handle), BOOTSTRAP, ROUTINE),
    Route("POST", RECOVERY_PATH, Server(lambda to: to.recovery.handle), BOOTSTRAP, ROUTINE),
    Route("GET", RAFT_PATH, Peer(lambda to: to.quorum.raft_handler), PROOF, ROUTINE),
    Route("GET", SNAPSHOT_PATH, Peer(lambda to: to.quorum.snapshot_handler), PROOF, READ),
    Route("GET", TAIL_PATH, Peer(lambda to: to.quorum.tail_handler), PROOF, READ),
    Route("GET", CONTROL_PATH, Peer(lambda to: to.internal.control), PROOF, ROUTINE),
    Route("GET", COORDINATOR_PATH, Peer(lambda to: to.internal.transaction), PROOF, ROUTINE),
    Route("GET", REPLICA_PATH, Peer(lambda to: to.internal.replica), PROOF, ROUTINE),
    Route("GET", CLIENT_PATH, Server(lambda to: to.node_stream), PROOF, BY_REQUESTS),
)

OF_REGISTRY = (
    Route("GET", "/v1/metadata/{fact}", Sdk(lambda to: to.schemas.describe), DESCRIBE, READ),
    *(
        Route(method, path, Sdk(lambda to: to.schemas.handle), AS_CALLER, READ if method == "GET" else BY_HANDLER)
        for path in SCHEMA_PATHS
        for method in ("GET", "POST", "PUT", "DELETE")
    ),
)

OF_CLIENTS = (
    # logins, and the console's files
    Route("POST", "/v1/login", Server(lambda to: to.log_in), PUBLIC, READ),
    Route("GET", "/v1/ca", Server(lambda to: to.ca), PUBLIC, READ),
    Route("GET", "/v1/session", Server(lambda to: to.session), AS_CALLER, READ),
    Route("POST", "/v1/session", Server(lambda to: to.auth_middleware.open_session), AS_CALLER, READ),
    Route("POST", "/v1/worker-certificates", Server(lambda to: to.certify_worker), AS_CALLER, READ),
    Route("GET", "/", Server(lambda to: to.console), PUBLIC, READ),
    Route("GET", "/console/{version}/{name}", Server(lambda to: to.pages.file), PUBLIC, READ),
    # operators
    Route("GET", "/health/live", Server(lambda to: to.live), PUBLIC, READ),
    Route("GET", "/health/ready", Server(lambda to: to.ready), PUBLIC, READ),
    Route("GET", "/health/settled", Server(lambda to: to.settled), PUBLIC, READ),
    Route("GET", "/metrics", Server(lambda to: to.scrape), AS_CALLER, READ),
    Route("GET", "/metrics/kafka", Server(lambda to: to.scrape_kafka), AS_CALLER, READ),
    Route("GET", "/metrics/clients", Server(lambda to: to.scrape_clients), DESCRIBE, READ),
    Route("GET", "/v1/node", Server(lambda to: to.describe), DESCRIBE, READ),
    # programs
    Route("GET", STREAM_PATH, Server(lambda to: to.stream), AS_CALLER, BY_REQUESTS),
    Route(
        "POST",
        "/v3/clusters/{cluster}/topics/{topic}/records",
        Sdk(lambda to: to.records.writer.produce),
        AS_CALLER,
        ROUTINE,
    ),
    Route("GET", f"{_TOPIC}/records", Sdk(lambda to: to.records.consume), AS_CALLER, READ, _OF_TOPIC),
    Route("POST", f"{_TOPIC}/records", Sdk(lambda to: to.records.writer.produce_all), AS_CALLER, ROUTINE),
    Route(
        "GET",
        "/v1/topics/{topic}/records/{partition}/{offset}/value",
        Sdk(lambda to: to.records.value),
        AS_CALLER,
        READ,
        _OF_TOPIC,
    ),
    Route("GET", KEY_PATH, Sdk(lambda to: to.keys.get_key), AS_CALLER, READ, _OF_TOPIC),
    Route("PUT", KEY_PATH, Sdk(lambda to: to.keys.put_key), AS_CALLER, ROUTINE),
    Route("DELETE", KEY_PATH, Sdk(lambda to: to.keys.delete_key), AS_CALLER, ROUTINE),
    Route("GET", f"{KEY_PATH}/history", Sdk(lambda to: to.keys.key_history), AS_CALLER, READ, _OF_TOPIC),
    Route("GET", "/v1/groups", Sdk(lambda to: to.groups.list), AS_CALLER, READ),
    Route("GET", "/v1/groups/{group}", Sdk(lambda to: to.groups.show), AS_CALLER, READ),
    Route("GET", "/v1/transactions", Sdk(lambda to: to.transactions.list), AS_CALLER, READ),
    Route("POST", "/v1/transactions", Sdk(lambda to: to.transactions.writer.write), AS_CALLER, ROUTINE),
    Route("GET", "/v1/transactions/{id}", Sdk(lambda to: to.transactions.show), AS_CALLER, READ),
    Route("POST", "/v1/transactions/{id}/abort", Sdk(lambda to: to.transactions.abort), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/hanging-transactions", Sdk(lambda to: to.transactions.list_hanging), AS_CALLER, READ),
    Route("POST", _ABORT_HANGING, Sdk(lambda to: to.transactions.abort_hanging), AS_CALLER, BY_REQUESTS),
    Route("POST", "/v1/queues/{topic}", Sdk(lambda to: to.queues.put), AS_CALLER, ROUTINE),
    Route("GET", _QUEUE, Sdk(lambda to: to.queues.show), AS_CALLER, READ),
    Route("POST", f"{_QUEUE}/leases", Sdk(lambda to: to.queues.lease), AS_CALLER, ROUTINE, ("topic", "group")),
    Route("POST", f"{_QUEUE}/leases/settle", Sdk(lambda to: to.queues.acknowledge), AS_CALLER, ROUTINE),
    # the REST API, for people and the console
    Route("GET", "/openapi.json", Rest(lambda to: to.document), AS_CALLER, READ),
    Route("GET", "/v1/cluster", Rest(lambda to: to.cluster.show_cluster), DESCRIBE, READ),
    Route("GET", "/v1/problems", Rest(lambda to: to.cluster.list_problems), AS_CALLER, READ),
    Route("GET", "/v1/history/series", Rest(lambda to: to.history.show_series), AS_CALLER, READ),
    Route("GET", "/v1/history/events", Rest(lambda to: to.history.list_events), AS_CALLER, READ),
    Route("POST", "/v1/nodes/{node}/drain", Rest(lambda to: to.cluster.drain), AS_CALLER, BY_REQUESTS),
    Route("POST", "/v1/nodes/{node}/undrain", Rest(lambda to: to.cluster.undrain), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/topics", Rest(lambda to: to.topics.list_topics), AS_CALLER, READ),
    Route("POST", "/v1/topics", Rest(lambda to: to.topics.create_topic), AS_CALLER, BY_REQUESTS),
    Route("GET", _TOPIC, Rest(lambda to: to.topics.show_topic), AS_CALLER, READ),
    Route("DELETE", _TOPIC, Rest(lambda to: to.topics.delete_topic), AS_CALLER, BY_REQUESTS),
    Route("PATCH", f"{_TOPIC}/configs", Rest(lambda to: to.topics.change_settings), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_TOPIC}/partitions", Rest(lambda to: to.topics.add_partitions), AS_CALLER, BY_REQUESTS),
    Route("GET", f"{_TOPIC}/search", Rest(lambda to: to.search.search), AS_CALLER, READ, _OF_TOPIC),
    Route("GET", f"{_TOPIC}/losses", Rest(lambda to: to.trash.show_losses), AS_CALLER, READ),
    Route("GET", f"{_TOPIC}/clients", Rest(lambda to: to.traffic.list_topic_clients), AS_CALLER, READ),
    Route("GET", f"{_TOPIC}/flow", Rest(lambda to: to.traffic.show_flow), AS_CALLER, READ),
    Route("GET", f"{_TOPIC}/traffic", Rest(lambda to: to.traffic.list_topic_traffic), AS_CALLER, READ),
    Route(
        "GET",
        "/v1/topics/{topic}/partitions/{partition}/frequent-keys",
        Rest(lambda to: to.traffic.list_frequent_keys),
        AS_CALLER,
        READ,
        _OF_TOPIC,
    ),
    Route("GET", "/v1/nodes/{node}/traffic", Rest(lambda to: to.traffic.list_node_traffic), DESCRIBE, READ),
    Route("GET", "/v1/trash", Rest(lambda to: to.trash.list_trash), AS_CALLER, READ),
    Route("POST", "/v1/trash/{topic_id}/undelete", Rest(lambda to: to.actions.undelete), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/group-lags", Rest(lambda to: to.topics.list_group_lags), AS_CALLER, READ),
    Route("DELETE", "/v1/groups/{group}", Rest(lambda to: to.topics.delete_group), AS_CALLER, BY_REQUESTS),
    Route("POST", "/v1/groups/{group}/offsets", Rest(lambda to: to.topics.seek), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_QUEUE}/pause", Rest(lambda to: to.actions.pause_queue), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_QUEUE}/resume", Rest(lambda to: to.actions.resume_queue), AS_CALLER, BY_REQUESTS),
    Route(
        "POST",
        f"{_QUEUE}/dead-letters/records/retry",
        Rest(lambda to: to.actions.retry_chosen_jobs),
        AS_CALLER,
        BY_REQUESTS,
    ),
    Route("GET", f"{_QUEUE}/dead-letters", Rest(lambda to: to.dead_letters.count_dead_jobs), AS_CALLER, READ),
    Route("GET", f"{_QUEUE}/dead-letters/records", Rest(lambda to: to.dead_letters.list_dead_jobs), AS_CALLER, READ),
    Route(
        "POST", f"{_QUEUE}/dead-letters/retry", Rest(lambda to: to.dead_letters.retry_dead_jobs), AS_CALLER, BY_REQUESTS
    ),
    Route(
        "GET",
        f"{_CONNECTOR}/dead-letters/records",
        Rest(lambda to: to.dead_letters.list_connector_dead_letters),
        AS_CALLER,
        READ,
    ),
    Route(
        "GET",
        "/v1/streams/{application}/dead-letters/records",
        Rest(lambda to: to.dead_letters.list_application_dead_letters),
        AS_CALLER,
        READ,
    ),
    Route("GET", "/v1/connectors", Rest(lambda to: to.connectors.list_connectors), AS_CALLER, READ),
    Route("GET", _CONNECTOR, Rest(lambda to: to.connectors.show_connector), AS_CALLER, READ),
    Route("DELETE", _CONNECTOR, Rest(lambda to: to.connectors.remove), AS_CALLER, BY_REQUESTS),
    Route("GET", f"{_CONNECTOR}/offsets", Rest(lambda to: to.connectors.list_positions), AS_CALLER, READ),
    Route("POST", f"{_CONNECTOR}/pause", Rest(lambda to: to.connectors.pause), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_CONNECTOR}/resume", Rest(lambda to: to.connectors.resume), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_CONNECTOR}/stop", Rest(lambda to: to.connectors.stop), AS_CALLER, BY_REQUESTS),
    Route("POST", f"{_CONNECTOR}/restart", Rest(lambda to: to.connectors.restart), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/streams", Rest(lambda to: to.applications.list_applications), AS_CALLER, READ),
    Route("GET", "/v1/streams/{application}", Rest(lambda to: to.applications.show_application), AS_CALLER, READ),
    Route("GET", "/v1/mirrors", Rest(lambda to: to.mirrors.list_mirrors), AS_CALLER, READ),
    Route("GET", "/v1/mirrors/{mirror}/topics", Rest(lambda to: to.mirrors.list_mirrored_topics), AS_CALLER, READ),
    Route("GET", "/v1/clients", Rest(lambda to: to.clients.list_clients), DESCRIBE, READ),
    Route("GET", "/v1/client-metrics", Rest(lambda to: to.clients.list_reporting), DESCRIBE, READ),
    Route("GET", "/v1/client-metrics/{instance}", Rest(lambda to: to.clients.show_metrics), DESCRIBE, READ),
    Route("GET", "/v1/security", Rest(lambda to: to.security.show_security), AS_CALLER, READ),
    Route("POST", "/v1/security", Rest(lambda to: to.security.set_mode), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/refusals", Rest(lambda to: to.security.list_refusals), DESCRIBE, READ),
    Route("DELETE", "/v1/refusals", Rest(lambda to: to.security.forget_refusals), ALTER, BY_REQUESTS),
    Route("GET", "/v1/users", Rest(lambda to: to.security.list_users), AS_CALLER, READ),
    Route("POST", "/v1/users", Rest(lambda to: to.security.add_user), AS_CALLER, BY_REQUESTS),
    Route("PATCH", "/v1/users/{user}", Rest(lambda to: to.security.change_user), AS_CALLER, BY_REQUESTS),
    Route("DELETE", "/v1/users/{user}", Rest(lambda to: to.security.remove_user), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/tokens", Rest(lambda to: to.security.list_tokens), AS_CALLER, READ),
    Route("POST", "/v1/tokens", Rest(lambda to: to.security.add_token), AS_CALLER, BY_REQUESTS),
    Route("DELETE", "/v1/tokens/{token}", Rest(lambda to: to.security.remove_token), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/acls", Rest(lambda to: to.security.list_acls), AS_CALLER, READ),
    Route("POST", "/v1/acls", Rest(lambda to: to.security.grant), AS_CALLER, BY_REQUESTS),
    Route("DELETE", "/v1/acls", Rest(lambda to: to.security.revoke), AS_CALLER, BY_REQUESTS),
    Route("GET", "/v1/acls/test", Rest(lambda to: to.security.test_acl), AS_CALLER, READ),
    Route("GET", "/v1/quotas", Rest(lambda to: to.security.list_quotas), AS_CALLER, READ),
    Route("POST", "/v1/quotas", Rest(lambda to: to.security.set_quota), AS_CALLER, BY_REQUESTS),
    Route("DELETE", "/v1/quotas", Rest(lambda to: to.security.remove_quota), AS_CALLER, BY_REQUESTS),
    *OF_REGISTRY,
)

ROUTES: Mapping[tuple[str, str], Route] = {(route.method, route.path): route for route in (*OF_NODES, *OF_CLIENTS)}
REST = {key: route.handler for key, route in ROUTES.items() if isinstance(route.handler, Rest)}
