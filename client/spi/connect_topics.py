"""SDK internals for Connect: access to its shared topics through a node, for users without permission on them."""

from ottla.protocol.connectors import ConnectAccess, ConnectorOperation

from ..administration.connect_topics import (
    audit_connector,
    connect_access,
    descriptions_through_node,
    note_own_offsets,
    positions_through_node,
    store_through_node,
)

__all__ = [
    "ConnectAccess",
    "ConnectorOperation",
    "audit_connector",
    "connect_access",
    "descriptions_through_node",
    "note_own_offsets",
    "positions_through_node",
    "store_through_node",
]
