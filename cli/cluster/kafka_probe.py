"""Checks that the Kafka addresses that a node advertises can be reached, and belong to the same cluster."""

import asyncio
import struct
from typing import TYPE_CHECKING

from ottla.broker.diagnosis.listeners import kafka_addresses

if TYPE_CHECKING:
    import ssl

    from ottla.protocol.metadata import BrokerEndpoint

TRY_S = 10.0
"""Timeout. At its first Kafka request a node loads code, which takes some seconds on a busy machine."""
METADATA, VERSION, API_VERSIONS = 3, 4, 18
_NO_TOPICS = struct.pack(">i?", 0, False)  # the number of topics, and allow_auto_topic_creation


def is_for_this_network(endpoint: "BrokerEndpoint") -> bool:
    """Return whether a node has a Kafka port on this client's network: the internal or the external one."""
    return (endpoint.kafka_port if endpoint.http_internal is None else endpoint.kafka_external) is not None


async def probe_kafka(
    endpoint: "BrokerEndpoint", cluster_id: str | None, tls: "ssl.SSLContext | None" = None
) -> str | None:
    """Return None if one of a node's Kafka addresses works, or else the problem, as the end of a sentence.

    If ``cluster_id`` is None, any Kafka server passes: a secured cluster tells its id only to clients that log in.
    Several addresses are for clients of different networks, so usually only one can be reached from here.
    """
    problems = await asyncio.gather(*(_problem(*each, cluster_id, tls) for each in kafka_addresses(endpoint)))
    return None if None in problems else problems[0]


async def _problem(host: str, port: int, cluster_id: str | None, tls: "ssl.SSLContext | None") -> str | None:
    try:
        async with asyncio.timeout(TRY_S):
            if cluster_id is None:
                await _send_request(host, port, tls, API_VERSIONS, 0, b"")
                return None
            found = _read_cluster_id(await _send_request(host, port, tls, METADATA, VERSION, _NO_TOPICS))
    except TimeoutError:
        return "the connection times out"
    except OSError as error:
        return f"it cannot be reached from here ({error.strerror or error})"
    except ValueError, struct.error, asyncio.IncompleteReadError:
        return "the server there does not speak Kafka's protocol"
    return None if found == cluster_id else f"another cluster answers there ({found})"


async def _send_request(
    host: str, port: int, tls: "ssl.SSLContext | None", api: int, version: int, body: bytes
) -> bytes:
    reader, writer = await asyncio.open_connection(host, port, ssl=tls)
    try:
        request = struct.pack(">hhih", api, version, 1, 6) + b"doctor" + body
        writer.write(struct.pack(">i", len(request)) + request)
        size = int.from_bytes(await reader.readexactly(4), "big")
        if not 8 <= size <= 1 << 20:
            raise ValueError("not a response of this protocol")
        return await reader.readexactly(size)
    finally:
        writer.close()


def _read_cluster_id(response: bytes) -> str:
    """Read the cluster id from a Metadata response.

    | correlation id: i32 | throttle: i32 | brokers: array of | id: i32 | host | port: i32 | rack | | cluster id |
    """
    correlation_id, _, brokers = struct.unpack_from(">iii", response)
    if correlation_id != 1 or not 0 <= brokers <= 10_000:
        raise ValueError("not a response of this protocol")
    position = 12
    for _ in range(brokers):
        position = _behind_string(response, position + 4) + 4
        position = _behind_string(response, position)
    end = _behind_string(response, position)
    return response[position + 2 : end].decode()


def _behind_string(data: bytes, position: int) -> int:
    length: int = struct.unpack_from(">h", data, position)[0]
    return position + 2 + max(0, length)
