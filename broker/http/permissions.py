"""The permission that each path of the HTTP port needs. It is enforced only if the cluster's security mode is ``on``.

A route that is missing from ``ROUTES`` needs the permission ``all`` on the cluster.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from ottla.raft.metadata.image import Operation, ResourceType


class RouteProtection(Enum):
    """How a route is protected if it needs no ACL permission on the cluster resource."""

    PUBLIC = auto()  # no permission is needed
    PROOF = auto()  # the handler demands a proof that the other side knows the cluster's secret
    BOOTSTRAP = auto()  # the same, also without TLS: a node that joins a cluster does not know its mode yet
    IN_CALLERS_NAME = auto()  # the handler sends SDK requests in the caller's name, and the nodes check each of them


class ClusterPermission(NamedTuple):
    """The caller needs this permission for the cluster."""

    operation: Operation


SCHEMA_METHODS = ("GET", "POST", "PUT", "DELETE")
SCHEMA_PATHS = tuple(
    f"/{name}{{rest}}"
    for name in ("subjects", "schemas", "config", "mode", "compatibility", "contexts", "associations")
)
REGISTRY_PATH = "/v1/metadata/{fact}"
"""The path at which clients of Confluent's registry ask for the cluster's id and the version."""
LOGIN_PATH, CA_PATH = "/v1/login", "/v1/ca"
WORKER_CERTIFICATES_PATH = "/v1/worker-certificates"
CHANGE_ACCESS = ("/v1/security", "/v1/users", "/v1/tokens", "/v1/acls")
"""The beginnings of the paths with which users, tokens and permissions are changed."""
KEY_PATH = "/v1/topics/{topic}/keys/{key}"
_QUEUE = "/v1/queues/{topic}/groups/{group}"
_CONNECTOR = "/v1/connectors/{connector}"

ROUTES: Mapping[tuple[str, str], RouteProtection | ClusterPermission] = {
    ("GET", "/health/live"): RouteProtection.PUBLIC,
    ("GET", "/health/ready"): RouteProtection.PUBLIC,
    ("GET", "/health/settled"): RouteProtection.PUBLIC,
    ("GET", "/"): RouteProtection.PUBLIC,
    ("GET", "/console/{version}/{name}"): RouteProtection.PUBLIC,
    ("POST", LOGIN_PATH): RouteProtection.PUBLIC,
    ("GET", CA_PATH): RouteProtection.PUBLIC,
    # other nodes
    ("POST", "/internal/forming"): RouteProtection.BOOTSTRAP,
    ("POST", "/internal/join"): RouteProtection.BOOTSTRAP,
    ("POST", "/internal/recovery"): RouteProtection.BOOTSTRAP,
    ("GET", "/internal/raft"): RouteProtection.PROOF,
    ("GET", "/internal/raft/snapshot"): RouteProtection.PROOF,
    ("GET", "/internal/raft/tail"): RouteProtection.PROOF,
    ("GET", "/internal/control"): RouteProtection.PROOF,
    ("GET", "/internal/transaction"): RouteProtection.PROOF,
    ("GET", "/internal/replica"): RouteProtection.PROOF,
    ("GET", "/internal/client"): RouteProtection.PROOF,
    # programs
    ("GET", "/v1/stream"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v3/clusters/{cluster}/topics/{topic}/records"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/records"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/topics/{topic}/records"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/records/{partition}/{offset}/value"): RouteProtection.IN_CALLERS_NAME,
    **{(method, KEY_PATH): RouteProtection.IN_CALLERS_NAME for method in ("GET", "PUT", "DELETE")},
    ("GET", f"{KEY_PATH}/history"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/groups"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/groups/{group}"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/transactions"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/transactions"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/transactions/{id}"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/transactions/{id}/abort"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/hanging-transactions"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/hanging-transactions/{topic}/{partition}/{producer}/abort"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/queues/{topic}"): RouteProtection.IN_CALLERS_NAME,
    ("GET", _QUEUE): RouteProtection.IN_CALLERS_NAME,
    ("POST", f"{_QUEUE}/leases"): RouteProtection.IN_CALLERS_NAME,
    ("POST", f"{_QUEUE}/leases/settle"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/session"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/session"): RouteProtection.IN_CALLERS_NAME,
    ("POST", WORKER_CERTIFICATES_PATH): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/openapi.json"): RouteProtection.IN_CALLERS_NAME,
    # people, and the console
    ("GET", "/v1/cluster"): ClusterPermission("describe"),
    ("GET", "/v1/history"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/nodes/{node}/drain"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/nodes/{node}/undrain"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/topics"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/topics"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/topics/{topic}"): RouteProtection.IN_CALLERS_NAME,
    ("PATCH", "/v1/topics/{topic}/configs"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/topics/{topic}/partitions"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/search"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/group-lags"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/groups/{group}"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/groups/{group}/offsets"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/connectors"): RouteProtection.IN_CALLERS_NAME,
    ("GET", _CONNECTOR): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", _CONNECTOR): RouteProtection.IN_CALLERS_NAME,
    ("GET", f"{_CONNECTOR}/offsets"): RouteProtection.IN_CALLERS_NAME,
    **{
        ("POST", f"{_CONNECTOR}/{verb}"): RouteProtection.IN_CALLERS_NAME
        for verb in ("pause", "resume", "stop", "restart")
    },
    ("GET", f"{_QUEUE}/dead-letters"): RouteProtection.IN_CALLERS_NAME,
    ("POST", f"{_QUEUE}/dead-letters/retry"): RouteProtection.IN_CALLERS_NAME,
    **{
        ("GET", f"{owner}/dead-letters/records"): RouteProtection.IN_CALLERS_NAME
        for owner in (_QUEUE, _CONNECTOR, "/v1/streams/{application}")
    },
    ("GET", "/v1/streams"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/streams/{application}"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/mirrors"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/mirrors/{mirror}/topics"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/clients"): ClusterPermission("describe"),
    ("GET", "/v1/client-metrics"): ClusterPermission("describe"),
    ("GET", "/v1/client-metrics/{instance}"): ClusterPermission("describe"),
    ("GET", "/v1/security"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/security"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/refusals"): ClusterPermission("describe"),
    ("DELETE", "/v1/refusals"): ClusterPermission("alter"),
    ("GET", "/v1/users"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/users"): RouteProtection.IN_CALLERS_NAME,
    ("PATCH", "/v1/users/{user}"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/users/{user}"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/tokens"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/tokens"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/tokens/{token}"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/acls"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/acls"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/acls"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/acls/test"): RouteProtection.IN_CALLERS_NAME,
    ("GET", "/v1/quotas"): RouteProtection.IN_CALLERS_NAME,
    ("POST", "/v1/quotas"): RouteProtection.IN_CALLERS_NAME,
    ("DELETE", "/v1/quotas"): RouteProtection.IN_CALLERS_NAME,
    # the schema registry
    ("GET", REGISTRY_PATH): ClusterPermission("describe"),
    **{(method, path): RouteProtection.IN_CALLERS_NAME for path in SCHEMA_PATHS for method in SCHEMA_METHODS},
    # operators
    ("GET", "/metrics"): ClusterPermission("describe"),
    ("GET", "/metrics/kafka"): ClusterPermission("describe"),
    ("GET", "/metrics/clients"): ClusterPermission("describe"),
    ("GET", "/v1/node"): ClusterPermission("describe"),
}
"""The protection of each route, by method and path. HEAD counts as GET."""

DELIVERING: Mapping[tuple[str, str], tuple[ResourceType, ...]] = {
    ("GET", "/v1/topics/{topic}/records"): ("topic",),
    ("GET", "/v1/topics/{topic}/records/{partition}/{offset}/value"): ("topic",),
    ("GET", "/v1/topics/{topic}/search"): ("topic",),
    ("GET", KEY_PATH): ("topic",),
    ("GET", f"{KEY_PATH}/history"): ("topic",),
    ("POST", f"{_QUEUE}/leases"): ("topic", "group"),
}
"""Requests that deliver records. They end when the caller loses ``read`` for one of these resources in their path.

The checks of the other nodes are not enough for this, since the handlers read ahead.
"""

REST = tuple(list(ROUTES)[list(ROUTES).index(("GET", "/openapi.json")) : list(ROUTES).index(("GET", REGISTRY_PATH))])
"""The routes of the REST API. Their handlers (rest/routes.py) are imported at the first request to one of them."""
