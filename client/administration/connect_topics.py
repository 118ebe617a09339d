"""Requests that ask a node to read or write Connect's shared topics, so that the client needs no ACL on them."""

from collections.abc import AsyncIterator, Sequence

from ottla.protocol.connectors import (
    AuditConnectorRequest,
    ConnectAccess,
    ConnectAccessRequest,
    ConnectorAudited,
    ConnectorOperation,
    DescriptionStored,
    ReadClaimsRequest,
    ReadPositionsRequest,
    ReadTablesRequest,
    StoredDescriptions,
    StoreDescriptionRequest,
    StoredPositions,
)
from ottla.protocol.message import PIECE, pieces

from ..cluster.metadata import Cluster
from .requests import ask


async def connect_access(cluster: Cluster, connector: str = "") -> ConnectAccess:
    """Ask a node about this client's access to Connect's topics. Raises OttlaError."""
    return await ask(cluster, ConnectAccessRequest(connector), ConnectAccess)


async def audit_connector(
    cluster: Cluster,
    topic: str,
    connector: str,
    operation: ConnectorOperation,
    values: Sequence[tuple[str, str | None, str | None]],
    caller: tuple[str, str] | None,
) -> None:
    """Report a connector's change for the audit log. Raises OttlaError."""
    for some in pieces(values, PIECE) if values else [()]:
        await ask(cluster, AuditConnectorRequest(topic, connector, operation, tuple(some), caller), ConnectorAudited)


async def positions_through_node(cluster: Cluster, connector: str, *, waits: bool) -> dict[bytes, bytes]:
    """Ask a node for a connector's positions in ``connect-offsets``, as raw values by key. Raises OttlaError.

    With ``waits``, the node first waits for the topic's open transactions to end.
    """
    found: dict[bytes, bytes] = {}
    while True:
        page = await ask(cluster, ReadPositionsRequest(connector, waits, max(found, default=b"")), StoredPositions)
        found.update(page.positions)
        if not page.has_more:
            return found


async def note_own_offsets(cluster: Cluster, connector: str) -> None:
    """Have a node note in ``connect-offsets`` that a connector has its own offsets topic. Raises OttlaError."""
    await ask(cluster, ReadPositionsRequest(connector, waits=False, notes_move=True), StoredPositions)


async def descriptions_through_node(
    cluster: Cluster, topic_id: str = "", start: int = 0, *, as_writer: bool = False
) -> AsyncIterator[StoredDescriptions]:
    """Ask a node for the table descriptions in ``connect-tables``, and yield them in pages. Raises OttlaError.

    They cover the topics that this client may read, or with ``as_writer`` those that it may write.
    """
    kind = ReadClaimsRequest if as_writer else ReadTablesRequest
    while True:
        yield (page := await ask(cluster, kind(topic_id, start), StoredDescriptions))
        if not page.has_more:
            return
        topic_id, start = page.topic_id, page.next_offset


async def store_through_node(cluster: Cluster, topic: str, description: bytes) -> None:
    """Have a node store a table description for ``topic``. This needs ``write`` on that topic. Raises OttlaError."""
    await ask(cluster, StoreDescriptionRequest(topic, description), DescriptionStored)
