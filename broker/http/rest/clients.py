"""The clients that are connected to the nodes, by the SDK, Kafka's protocol or HTTP."""

import asyncio

import msgspec

from ottla.protocol.clients import ConnectedClient, ListClientsRequest, ListClientsResponse

from .all_nodes import ask_all
from .answers import Unanswered
from .door import RestContext
from .lists import PartQuery, part_of
from .traffic import ConnectionKey, TrafficSample


class ClientRow(msgspec.Struct, kw_only=True):
    """A connection of a client to a node. ``port`` is kafka, sdk or http, and ``open_s`` how long it is open.

    The node has received ``bytes_in_per_s``, and sent ``bytes_out_per_s``. Rates are null until it has looked two
    times, and the requests of HTTP clients are not counted.
    The next answer waits ``throttled_ms`` because of a quota.
    """

    user: str
    client: str
    software: str
    address: str
    node: int
    port: str
    open_s: float
    requests_per_s: float | None
    bytes_in_per_s: float | None
    bytes_out_per_s: float | None
    throttled_ms: int


class ClientList(msgspec.Struct):
    """A part of the connected clients."""

    clients: list[ClientRow]
    total: int
    next: str | None
    unanswered: list[Unanswered]


def _client_text(row: ClientRow) -> str:
    return f"{row.user} {row.client} {row.software} {row.address} n{row.node} {row.port}"


async def list_clients(door: RestContext, query: PartQuery) -> ClientList:
    """List the clients that are connected to any node. HTTP clients are, while a request is answered."""
    answers, silent = await ask_all(door, ListClientsRequest(), ListClientsResponse)
    found: dict[ConnectionKey, ConnectedClient] = {
        (broker, client.address): client for broker, answer in answers.items() for client in answer.clients
    }
    counted = {
        place: TrafficSample(client.received_bytes, client.sent_bytes, client.requests)
        for place, client in found.items()
    }
    rates = door.traffic.rates(asyncio.get_running_loop().time(), counted)
    rows = [_row(place, client, rates.get(place, TrafficSample())) for place, client in found.items()]
    return ClientList(*part_of(rows, query, _client_text, ClientRow.__struct_fields__), silent)


def _row(place: ConnectionKey, client: ConnectedClient, rate: TrafficSample) -> ClientRow:
    return ClientRow(
        user=client.principal.removeprefix("User:"),
        client=client.client_id,
        software=client.software,
        address=client.address,
        node=place[0],
        port=client.port,
        open_s=client.open_s,
        requests_per_s=rate.requests,
        bytes_in_per_s=rate.received,
        bytes_out_per_s=rate.sent,
        throttled_ms=client.throttled_ms,
    )
