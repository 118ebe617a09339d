"""The topic ``connect-tables``, in which sources describe the tables that they capture.

The records of a table cannot describe it while it is empty, and do not name its database. So each source writes a
``CapturedTable`` for each table and topic, before the first row and whenever the definition changes or a snapshot ends.
``connect-tables`` is compacted. It has one partition, which orders concurrent claims of sources to a topic.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

import msgspec

from ottla.common.connect_topics import TABLES_TOPIC as TABLES_TOPIC
from ottla.common.owners import CONNECT, Owner

from ..cluster.metadata import Cluster
from ..cluster.origins import fetch_ancestry
from ..errors import TopicNotFound
from .table_headers import TableHeader

TABLES_OWNER = Owner(CONNECT, "connect", "tables")
TABLES_CONFIG = {"cleanup.policy": "compact", **TABLES_OWNER.config}


class CopyEnd(msgspec.Struct, frozen=True, array_like=True):
    """Where the snapshot of one table ``generation`` ends: all its rows lie below ``ends``, by partition."""

    generation: int
    ends: tuple[int, ...]


class CapturedTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table that a source writes to a topic."""

    topic: str
    database: str
    """The identity of the database. It is the same after a failover, and for a source with another name."""
    header: TableHeader
    """The header ``ottla.table`` without a generation. It has no columns if the source has transforms."""
    key: tuple[str, ...]
    """The header ``ottla.key``."""
    topic_id: str = ""
    """Empty if the source was refused the topic."""
    compaction_risk: str = ""
    """Why compaction would lose data of current rows. Empty if it would not."""
    has_envelope: bool = False
    """Whether the values are change events around the rows."""
    copies: tuple[CopyEnd, ...] = ()
    """The ends of the last complete table snapshots, oldest first. A sink that lags may still need an earlier one."""

    @property
    def origin(self) -> tuple[str, str, str]:
        """The names of the source connector, the database schema and the table."""
        return self.header.source, self.header.schema, self.header.table

    @property
    def name(self) -> str:
        return ".".join(filter(None, self.origin[1:]))


def captured_key(table: CapturedTable) -> bytes:
    """Return the record key under which the topic ``connect-tables`` stores a captured table's description."""
    return msgspec.json.encode([table.topic, *table.origin])


def parse_captured(values: Iterable[bytes | None]) -> Iterator[CapturedTable]:
    """Decode values of ``connect-tables``, skipping any that are not table descriptions."""
    for value in values:
        with suppress(msgspec.MsgspecError, UnicodeError):
            yield msgspec.json.decode(value or b"", type=CapturedTable)


async def inherited_ids(cluster: Cluster, tables: Iterable[CapturedTable], topic_id: str) -> Collection[str]:
    """Return the ids of a topic and of its ancestors, whose descriptions apply to it too. Raises OttlaError.

    The ancestors are looked up only if one of ``tables`` has another topic id.
    """
    if not topic_id or all(table.topic_id in ("", topic_id) for table in tables):
        return [topic_id]
    return (await fetch_ancestry(cluster, topic_id)).topic_ids


async def current_topic_id(cluster: Cluster, topic: str) -> str:
    """Return the id of a topic, or "" if it does not exist. Raises OttlaError."""
    await cluster.refresh([topic])
    try:
        return (await cluster.topic(topic, timeout_s=0)).topic_id or ""
    except TopicNotFound:
        return ""
