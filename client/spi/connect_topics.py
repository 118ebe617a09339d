"""The records of Connect's shared topics, for connectors whose user has no permission on those topics."""

from ottla.protocol.connectors import ConnectAccess

from ..administration.connect_topics import (
    connect_access,
    descriptions_through_node,
    positions_through_node,
    store_through_node,
)

__all__ = [
    "ConnectAccess",
    "connect_access",
    "descriptions_through_node",
    "positions_through_node",
    "store_through_node",
]
