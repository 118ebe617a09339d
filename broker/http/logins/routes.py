"""The permission that each path of the HTTP port needs. Only clusters in mode ``on`` check it.

A path without a row is closed.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from ottla.raft.metadata.security.state import Operation, ResourceType


class Rule(Enum):
    """The protection of a path that needs no permission for the cluster."""

    PUBLIC = auto()  # everybody may use it
    PROOF = auto()  # the handler demands a proof that the other side knows the cluster's secret
    FORMING = auto()  # the same, also without TLS: a node that joins a cluster does not know its mode yet
    IN_CALLERS_NAME = auto()  # the handler sends SDK requests in the caller's name, and the nodes check each of them


class OfCluster(NamedTuple):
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
_QUEUE = "/v1/queues/{topic}/groups/{group}"
_CONNECTOR = "/v1/connectors/{connector}"

ROUTES: Mapping[tuple[str, str], Rule | OfCluster] = {
    ("GET", "/health/live"): Rule.PUBLIC,
    ("GET", "/health/ready"): Rule.PUBLIC,
    ("GET", "/health/settled"): Rule.PUBLIC,
    ("GET", "/"): Rule.PUBLIC,
    ("GET", "/console/{version}/{name}"): Rule.PUBLIC,
    ("POST", LOGIN_PATH): Rule.PUBLIC,
    ("GET", CA_PATH): Rule.PUBLIC,
    # other nodes
    ("POST", "/internal/forming"): Rule.FORMING,
    ("POST", "/internal/join"): Rule.FORMING,
    ("POST", "/internal/recovery"): Rule.FORMING,
    ("GET", "/internal/raft"): Rule.PROOF,
    ("GET", "/internal/raft/snapshot"): Rule.PROOF,
    ("GET", "/internal/raft/tail"): Rule.PROOF,
    ("GET", "/internal/control"): Rule.PROOF,
    ("GET", "/internal/transaction"): Rule.PROOF,
    ("GET", "/internal/replica"): Rule.PROOF,
    ("GET", "/internal/client"): Rule.PROOF,
    # programs
    ("GET", "/v1/stream"): Rule.IN_CALLERS_NAME,
    ("POST", "/v3/clusters/{cluster}/topics/{topic}/records"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/records"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/topics/{topic}/records"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/records/{partition}/{offset}/value"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/groups"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/groups/{group}"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/transactions"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/transactions"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/transactions/{id}"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/transactions/{id}/abort"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/hanging-transactions"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/hanging-transactions/{topic}/{partition}/{producer}/abort"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/queues/{topic}"): Rule.IN_CALLERS_NAME,
    ("GET", _QUEUE): Rule.IN_CALLERS_NAME,
    ("POST", f"{_QUEUE}/leases"): Rule.IN_CALLERS_NAME,
    ("POST", f"{_QUEUE}/leases/settle"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/session"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/session"): Rule.IN_CALLERS_NAME,
    ("POST", WORKER_CERTIFICATES_PATH): Rule.IN_CALLERS_NAME,
    ("GET", "/openapi.json"): Rule.IN_CALLERS_NAME,
    # people, and the console
    ("GET", "/v1/cluster"): OfCluster("describe"),
    ("GET", "/v1/history"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/nodes/{node}/drain"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/nodes/{node}/undrain"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/topics"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/topics"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/topics/{topic}"): Rule.IN_CALLERS_NAME,
    ("PATCH", "/v1/topics/{topic}/configs"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/topics/{topic}/partitions"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/topics/{topic}/search"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/groups/{group}"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/groups/{group}/offsets"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/connectors"): Rule.IN_CALLERS_NAME,
    ("GET", _CONNECTOR): Rule.IN_CALLERS_NAME,
    ("DELETE", _CONNECTOR): Rule.IN_CALLERS_NAME,
    ("GET", f"{_CONNECTOR}/offsets"): Rule.IN_CALLERS_NAME,
    **{("POST", f"{_CONNECTOR}/{verb}"): Rule.IN_CALLERS_NAME for verb in ("pause", "resume", "stop", "restart")},
    ("GET", "/v1/streams"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/streams/{application}"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/clients"): OfCluster("describe"),
    ("GET", "/v1/client-metrics"): OfCluster("describe"),
    ("GET", "/v1/client-metrics/{instance}"): OfCluster("describe"),
    ("GET", "/v1/security"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/security"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/refusals"): OfCluster("describe"),
    ("DELETE", "/v1/refusals"): OfCluster("alter"),
    ("GET", "/v1/users"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/users"): Rule.IN_CALLERS_NAME,
    ("PATCH", "/v1/users/{user}"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/users/{user}"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/tokens"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/tokens"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/tokens/{token}"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/acls"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/acls"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/acls"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/acls/test"): Rule.IN_CALLERS_NAME,
    ("GET", "/v1/quotas"): Rule.IN_CALLERS_NAME,
    ("POST", "/v1/quotas"): Rule.IN_CALLERS_NAME,
    ("DELETE", "/v1/quotas"): Rule.IN_CALLERS_NAME,
    # the schema registry
    ("GET", REGISTRY_PATH): OfCluster("describe"),
    **{(method, path): Rule.IN_CALLERS_NAME for path in SCHEMA_PATHS for method in SCHEMA_METHODS},
    # operators
    ("GET", "/metrics"): OfCluster("describe"),
    ("GET", "/metrics/kafka"): OfCluster("describe"),
    ("GET", "/metrics/clients"): OfCluster("describe"),
    ("GET", "/v1/node"): OfCluster("describe"),
}
"""By method and path. HEAD counts as GET."""

DELIVERING: Mapping[tuple[str, str], tuple[ResourceType, ...]] = {
    ("GET", "/v1/topics/{topic}/records"): ("topic",),
    ("GET", "/v1/topics/{topic}/records/{partition}/{offset}/value"): ("topic",),
    ("GET", "/v1/topics/{topic}/search"): ("topic",),
    ("POST", f"{_QUEUE}/leases"): ("topic", "group"),
}
"""Requests that deliver records. They end when the caller loses ``read`` for one of these resources in their path.

The checks of the other nodes are not enough for this, since the handlers read ahead.
"""

REST = tuple(list(ROUTES)[list(ROUTES).index(("GET", "/openapi.json")) : list(ROUTES).index(("GET", REGISTRY_PATH))])
"""Requests that the table of the REST API describes (rest/table.py). It is loaded with the first one."""
