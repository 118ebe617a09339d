"""Reports the addresses that nodes advertise to clients, as far as they are wrong for every client."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ottla.common.addresses import is_loopback
from ottla.protocol.addresses import Address

from .findings import ERROR, Finding, few, few_have
from .membership import replaced_nodes

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.protocol.metadata import BrokerEndpoint


def kafka_addresses(endpoint: "BrokerEndpoint") -> list[Address]:
    """Return each address that a node advertises to Kafka clients."""
    host = endpoint.kafka_host or endpoint.internal_address[0]
    own = [] if endpoint.kafka_port is None else [Address(host, endpoint.kafka_port)]
    return own if endpoint.kafka_external is None else [*own, Address(*endpoint.kafka_external)]


def listener_problems(cluster: "ClusterDescription") -> Iterator[Finding]:
    """Report ports that only some nodes have, and addresses that several nodes advertise."""
    replaced = replaced_nodes(cluster)
    endpoints = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    for text, remedy in (*_external_http(endpoints), *_missing_kafka(endpoints), *_wrong_kafka(endpoints)):
        yield Finding(ERROR, "OTTLA-LISTENERS", "cluster", text, remedy)


def _external_http(endpoints: "list[BrokerEndpoint]") -> Iterator[tuple[str, str]]:
    names: dict[tuple[str, int] | None, list[str]] = {}
    for each in endpoints:
        if not each.fenced:
            names.setdefault(each.http_external, []).append(f"n{each.broker_id}")
    for address, nodes in names.items():
        if address is None and len(names) > 1:
            remedy = "Clients of the other network get its internal address. Set http.external.listen on all nodes."
            yield f"{few_have(nodes)} no external HTTP port, but other nodes have one.", remedy
        elif address is not None and len(nodes) > 1:
            remedy = "A client must reach each node by an address of its own. Set http.external.advertise."
            yield f"{few(nodes)} all send external clients to {address[0]}:{address[1]}.", remedy


def _missing_kafka(endpoints: "list[BrokerEndpoint]") -> Iterator[tuple[str, str]]:
    without = [f"n{each.broker_id}" for each in endpoints if each.kafka_port is None]
    if without and len(without) < len(endpoints):
        remedy = "Kafka clients see no leader for its partitions. Give all nodes --kafka HOST:PORT, or all --kafka off."
        yield f"{few_have(without)} no Kafka port, but other nodes have one.", remedy
    inside = [f"n{each.broker_id}" for each in endpoints if each.kafka_external is None]
    if inside and len(inside) < len(endpoints):
        remedy = (
            "Clients of the other network see no leader for its partitions. Set kafka.external.listen on all nodes."
        )
        yield f"{few_have(inside)} no external Kafka port, but other nodes have one.", remedy


def _wrong_kafka(endpoints: "list[BrokerEndpoint]") -> Iterator[tuple[str, str]]:
    """Report a shared address, as a load balancer or a copied setting causes it, and a loopback address."""
    names: dict[Address, dict[str, None]] = {}
    for each in endpoints:
        for address in kafka_addresses(each):
            names.setdefault(address, {})[f"n{each.broker_id}"] = None
        if each.kafka_port is not None and is_loopback(each.kafka_host) and not is_loopback(each.internal_address[0]):
            yield (
                f"n{each.broker_id} sends Kafka clients to {kafka_addresses(each)[0]}, which clients on other "
                "machines cannot reach.",
                "Set advertise or kafka.advertise to a host name that clients can reach.",
            )
    for address, nodes in names.items():
        if len(nodes) > 1:
            yield (
                f"{few(list(nodes))} all send Kafka clients to {address}.",
                "A client must reach each node by an address of its own. Set kafka.advertise (or "
                "kafka.external.advertise), or use different ports.",
            )
