"""Checks the addresses that nodes advertise to clients."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from ottla.common.addresses import is_loopback
from ottla.protocol.addresses import Address

from ..kafka_probe import kafka_addresses
from ..status import (
    replaced_nodes,
)
from .findings import ERROR, DoctorFinding, few, few_have

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.protocol.metadata import BrokerEndpoint


def external_http_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report nodes without an external HTTP address of their own, if others have one."""
    names: dict[tuple[str, int] | None, list[str]] = {}
    for node in cluster.nodes:
        if not node.endpoint.fenced:
            names.setdefault(node.endpoint.http_external, []).append(f"n{node.endpoint.broker_id}")
    for address, nodes in names.items():
        if address is None and len(names) > 1:
            then = "Clients of the other network get its internal address. Set http.external.listen on all nodes."
            yield DoctorFinding(ERROR, f"{few_have(nodes)} no external HTTP port, but other nodes have one.", then)
        elif address is not None and len(nodes) > 1:
            then = "A client must reach each node by an address of its own. Set http.external.advertise."
            yield DoctorFinding(ERROR, f"{few(nodes)} all send external clients to {address[0]}:{address[1]}.", then)


def kafka_problems(cluster: "ClusterDescription", kafka: Mapping[int, str | None]) -> Iterator[DoctorFinding]:
    """Report Kafka ports that are missing or unreachable. ``kafka`` has the result of each probe."""
    replaced = replaced_nodes(cluster)
    endpoints = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    without = [f"n{each.broker_id}" for each in endpoints if each.kafka_port is None]
    if without and len(without) < len(endpoints):
        then = "Kafka clients see no leader for its partitions. Give all nodes --kafka HOST:PORT, or all --kafka off."
        yield DoctorFinding(ERROR, f"{few_have(without)} no Kafka port, but other nodes have one.", then)
    inside = [f"n{each.broker_id}" for each in endpoints if each.kafka_external is None]
    if inside and len(inside) < len(endpoints):
        then = "Clients of the other network see no leader for its partitions. Set kafka.external.listen on all nodes."
        yield DoctorFinding(ERROR, f"{few_have(inside)} no external Kafka port, but other nodes have one.", then)
    yield from _shared_addresses(endpoints)
    for endpoint in endpoints:
        yield from _kafka_of(endpoint, kafka.get(endpoint.broker_id))


def _advertised_addresses(endpoint: "BrokerEndpoint") -> list[str]:
    return [str(Address(*address)) for address in kafka_addresses(endpoint)]


def _shared_addresses(endpoints: "list[BrokerEndpoint]") -> Iterator[DoctorFinding]:
    """Report nodes that advertise the same Kafka address, as happens with a load balancer or a copied setting."""
    for address in sorted({address for each in endpoints for address in _advertised_addresses(each)}):
        names = [f"n{each.broker_id}" for each in endpoints if address in _advertised_addresses(each)]
        if len(names) > 1:
            then = (
                "A client must reach each node by an address of its own. Set kafka.advertise (or "
                "kafka.external.advertise), or use different ports."
            )
            yield DoctorFinding(ERROR, f"{few(names)} all send Kafka clients to {address}.", then)


def _kafka_of(endpoint: "BrokerEndpoint", problem: str | None) -> Iterator[DoctorFinding]:
    name, advertised = f"n{endpoint.broker_id}", _advertised_addresses(endpoint)
    if endpoint.kafka_port is None:
        return
    if is_loopback(endpoint.kafka_host) and not is_loopback(endpoint.internal_address[0]):
        what = f"{name} sends Kafka clients to {advertised[0]}, which clients on other machines cannot reach."
        yield DoctorFinding(ERROR, what, "Set advertise or kafka.advertise to a host name that clients can reach.")
    if problem is not None:
        then = "Set advertise or kafka.advertise to an address that clients can reach, or open that port to them."
        yield DoctorFinding(ERROR, f"{name} sends Kafka clients to {' or '.join(advertised)}: {problem}.", then)
