"""Requests that give a connector or user access to just their own records in Connect's shared topics.

An ACL covers a whole topic. So for users without an ACL on ``connect-offsets`` or ``connect-tables``, a node reads and
writes the records that their other permissions entitle them to.
"""

from typing import Annotated, Literal

from .message import FetchOffset, Many, Message, Name


class ConnectAccessRequest(Message, tag="connect_access"):
    """Ask which of Connect's topics the caller may use for a connector. Denials do not go to the audit log."""

    connector: Name


class ConnectAccess(Message, tag="connect_access_response"):
    """Response to ConnectAccessRequest. The last four fields are for ``connect-offsets`` and ``connect-tables``."""

    has_own_offsets: bool
    """Whether the connector's own offsets topic exists. False for a caller who may see neither topic of positions."""
    reads_offsets: bool = True
    writes_offsets: bool = True
    reads_tables: bool = True
    writes_tables: bool = True


class ReadPositionsRequest(Message, tag="read_positions"):
    """Read a connector's positions in ``connect-offsets``, sorted by key, beginning after the key ``after``.

    With ``waits``, the node first waits for the end of the transactions that are open in the topic. With
    ``notes_move``, it reads nothing, and notes in that topic that the connector has its own, if that is true.
    """

    connector: Name
    waits: bool = True
    after: bytes = b""
    notes_move: bool = False


class StoredPositions(Message, tag="stored_positions"):
    """Response to ReadPositionsRequest, with the key and the value of each position."""

    positions: tuple[tuple[bytes, bytes], ...]
    has_more: bool


class ReadTablesRequest(Message, tag="read_tables"):
    """Read table descriptions from ``connect-tables``. Only tables whose topics the caller may read are returned.

    Reading begins at the offset ``start`` if ``connect-tables`` still has the id ``topic_id``, otherwise at its start.
    """

    topic_id: Name
    start: FetchOffset


class ReadClaimsRequest(ReadTablesRequest, tag="read_claims"):
    """Like ReadTablesRequest, but for the topics that the caller may write instead of those it may read."""


class StoredDescription(Message):
    """A record of ``connect-tables``, and the topic that it describes."""

    topic: str
    value: bytes
    timestamp_ms: int


class StoredDescriptions(Message, tag="stored_descriptions"):
    """Response to ReadTablesRequest. ``topic_id`` is empty if ``connect-tables`` does not exist."""

    topic_id: str
    next_offset: int
    has_more: bool
    descriptions: tuple[StoredDescription, ...]


class StoreDescriptionRequest(Message, tag="store_description"):
    """Store the description of the table captured in ``topic``. Creates ``connect-tables`` if necessary."""

    topic: Name
    value: bytes


class DescriptionStored(Message, tag="description_stored"):
    """Response to StoreDescriptionRequest."""


ConnectorOperation = Literal["create", "alter-configs", "alter", "restart", "delete", "seek"]


class AuditConnectorRequest(Message, tag="audit_connector"):
    """Report a change of a connector for the audit log, since nodes do not decode the records that make it.

    The sender must be allowed to write ``topic``, which stores the connector's settings or positions. ``values`` has
    each name with its old and new value. A worker names the user and the address of its REST client in ``caller``.
    """

    topic: Name
    connector: str
    operation: ConnectorOperation
    values: Annotated[tuple[tuple[str, str | None, str | None], ...], Many]
    caller: tuple[Name, Name] | None = None


class ConnectorAudited(Message, tag="connector_audited"):
    """Response to AuditConnectorRequest."""


ConnectRecordsRequest = ReadPositionsRequest | ReadTablesRequest | ReadClaimsRequest | StoreDescriptionRequest
ConnectResponse = ConnectAccess | StoredPositions | StoredDescriptions | DescriptionStored | ConnectorAudited
