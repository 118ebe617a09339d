"""When a source copies a whole table again, stages the new rows in an Iceberg branch, and publishes them in one commit.

While a copy is built, the sink works on a ``TableCopy``: a view of the table whose current snapshot, schema and
definition are those of the branch. Readers keep the old rows with the old schema. The branch begins at the main
branch's snapshot, so once it becomes the main branch, its snapshots are ancestors of the current one. Otherwise the
snapshot expiry of Iceberg's Java library would delete their files, as those of an abandoned branch.
If somebody removes the branch, the offsets of the main branch apply again, and the copy is repeated.
"""

import msgspec
from pyiceberg.table import Table

from .state import DEFINITION

BRANCH, COPY = "ottla_copy", "ottla.copy"
"""The name of the branch, and the table property with its ``CopyState``."""


class CopyState(msgspec.Struct, frozen=True):
    """The columns of a table copy in progress. ``schema_id`` is None if it uses the main branch's schema."""

    definition: str
    schema_id: int | None = None


class TableCopy(Table):
    """A view of an Iceberg table as it will be once the rows in its staging branch are published.

    ``published`` is the table that readers see. Until the branch exists, both have the same content.
    """

    def __init__(self, published: Table) -> None:
        metadata, head = published.metadata, published.metadata.refs.get(BRANCH)
        self.published, self.state = published, CopyState(published.properties.get(DEFINITION, "{}"))
        if head is not None:
            self.state = msgspec.json.decode(published.properties[COPY], type=CopyState)
            own_schema = {} if self.state.schema_id is None else {"current_schema_id": self.state.schema_id}
            properties = {**metadata.properties, DEFINITION: self.state.definition}
            changes = {"current_snapshot_id": head.snapshot_id, "properties": properties, **own_schema}
            metadata = metadata.model_copy(update=changes)
        super().__init__(published.name(), metadata, published.metadata_location, published.io, published.catalog)


def being_written(table: Table) -> Table:
    """Return the view to write to: a ``TableCopy`` if the table has the branch of a new generation, else the table."""
    return TableCopy(table) if BRANCH in table.metadata.refs and COPY in table.properties else table


def published(table: Table) -> Table:
    """Return the table that readers see: the original of a ``TableCopy``, or else ``table`` itself."""
    return table.published if isinstance(table, TableCopy) else table
