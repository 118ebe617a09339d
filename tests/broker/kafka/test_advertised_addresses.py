"""The addresses and the controller in the answers to Kafka clients."""

from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.kafka.request_context import AdvertisedAddress, BrokerView, KafkaClient, advertised_controller
from ottla.log.model import BrokerId
from ottla.protocol.metadata import MetadataResponse
from ottla.raft.metadata.image import KAFKA, KAFKA_EXTERNAL, Listener

ONE, TWO, THREE = map(BrokerId, (1, 2, 3))


def view_of(http_hosts: dict[int, str], advertised: str = "") -> BrokerView:
    """Return node 1 of a cluster whose Kafka listeners all have port 9092 and advertise the same host."""

    def broker(host: str) -> Any:
        def listener(name: str) -> Listener | None:
            return Listener(KAFKA, 9092, advertised) if name == KAFKA else None

        return SimpleNamespace(host=host, fenced=False, listener=listener)

    image: Any = SimpleNamespace(brokers={BrokerId(number): broker(host) for number, host in http_hosts.items()})
    api: Any = None
    return BrokerView(api, ONE, lambda: image, lambda: None)


@pytest.mark.parametrize(
    ("http_host", "advertised", "expected"),
    [
        ("10.0.0.2", "", ["203.0.113.1", "10.0.0.2"]),
        ("two.example", "", ["203.0.113.1", "two.example"]),
        ("127.0.0.1", "", ["203.0.113.1", "203.0.113.1"]),  # both nodes are on one machine
        ("10.0.0.2", "kafka.example", ["kafka.example", "kafka.example"]),
    ],
)
def test_a_broker_on_another_machine_has_another_host(http_host: str, advertised: str, expected: list[str]) -> None:
    view = view_of({1: "10.0.0.1", 2: http_host}, advertised)
    addresses = view.addresses(KafkaClient("198.51.100.7", "203.0.113.1"))
    assert addresses == {ONE: AdvertisedAddress(expected[0], 9092), TWO: AdvertisedAddress(expected[1], 9092)}


def test_an_external_client_gets_external_addresses_or_none() -> None:
    """It gets no internal address, which it could not reach."""
    both = (Listener(KAFKA, 9092, "inside"), Listener(KAFKA_EXTERNAL, 9094, "outside"))
    brokers = {ONE: both, TWO: both[:1], THREE: both}

    def broker(number: BrokerId) -> Any:
        found = {listener.name: listener for listener in brokers[number]}
        return SimpleNamespace(host="h", fenced=number == THREE, listener=found.get)

    image: Any = SimpleNamespace(brokers={number: broker(number) for number in brokers})
    api: Any = None
    view = BrokerView(api, ONE, lambda: image, lambda: None)
    inside, outside = KafkaClient("", "", KAFKA), KafkaClient("", "", KAFKA_EXTERNAL)
    assert view.addresses(inside) == {ONE: AdvertisedAddress("inside", 9092), TWO: AdvertisedAddress("inside", 9092)}
    assert view.addresses(outside) == {ONE: AdvertisedAddress("outside", 9094)}
    assert [view.registered_address(outside, number) for number in (TWO, THREE)] == [
        None,
        AdvertisedAddress("outside", 9094),
    ]


@pytest.mark.parametrize(
    ("quorum_leader", "reachable", "expected"),
    [(TWO, (1, 2, 3), 2), (TWO, (1, 3), 1), (None, (1, 3), 1), (TWO, (3,), 3), (TWO, (), 1)],
)
def test_there_is_always_a_controller(
    quorum_leader: BrokerId | None, reachable: tuple[int, ...], expected: int
) -> None:
    response = MetadataResponse("c", 1, ONE, quorum_leader, 1, (), ())  # type: ignore[arg-type]
    assert (
        advertised_controller(response, {BrokerId(number): AdvertisedAddress("h", 1) for number in reachable})
        == expected
    )
