"""Commits files, a schema and the sink's state as one snapshot, unless the table has changed since it was loaded.

pyiceberg's transactions repeat a refused commit on top of the newer snapshot, which would write a batch twice. They
also delete its manifests, although a refusal may answer a proxy's repetition of a commit that has succeeded. So
pyiceberg only produces the snapshot here, and the commit is sent once.
"""

from collections.abc import Callable, Sequence

import msgspec
from pyiceberg.manifest import ManifestFile
from pyiceberg.table import Table, Transaction, update
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Summary
from pyiceberg.table.update.snapshot import _ManifestMergeManager, _OverwriteFiles
from pyiceberg.typedef import EMPTY_DICT

from .data_files import DataFiles, marked_uuid
from .state import POSITION, TablePosition, as_properties

MANIFESTS_MAX, MANIFEST_BYTES = 10, 1 << 20


class _UnchangedTransaction(Transaction):
    """Gives a snapshot producer the metadata without a deep copy at each access."""

    @property
    def table_metadata(self) -> TableMetadata:
        return self._table.metadata


class _FileReplacement(_OverwriteFiles):
    """Produces a snapshot that adds and removes given files."""

    merges_manifests = keeps_rows = False

    def _build_delete_files_partition_predicate(self) -> None:
        """Files are found by their paths, so no expression with a term for each partition is needed."""

    def _build_manifest_evaluator(self, spec_id: int) -> Callable[[ManifestFile], bool]:
        return lambda manifest: bool(self._deleted_data_files) and not manifest.content

    def _existing_manifests(self) -> list[ManifestFile]:
        manifests = super()._existing_manifests()
        return [manifest for manifest in manifests if manifest.has_added_files() or manifest.has_existing_files()]

    def _process_manifests(self, manifests: list[ManifestFile]) -> list[ManifestFile]:
        merger = _ManifestMergeManager(MANIFEST_BYTES, MANIFESTS_MAX, self.merges_manifests, self)
        of_deletes = [manifest for manifest in manifests if manifest.content]
        return merger.merge_manifests([manifest for manifest in manifests if not manifest.content]) + of_deletes

    def _summary(self, snapshot_properties: dict[str, str] = EMPTY_DICT) -> Summary:
        summary = super()._summary(snapshot_properties)
        return Summary(Operation.REPLACE, **summary.additional_properties) if self.keeps_rows else summary


def commit(
    files: DataFiles,
    position: TablePosition,
    *,
    merges_manifests: bool,
    expired: Sequence[int] = (),
    keeps_rows: bool = False,
) -> None:
    """Commit, and update ``files.table``. ``keeps_rows`` marks a compaction, which incremental readers skip.

    Raises CommitFailedException if another writer was first. After any error, the commit may have succeeded.
    """
    files.flush()
    table, properties = files.table, as_properties(position, files.plan.state)
    staged = _UnchangedTransaction(Table(table.name(), files.metadata, "", table.io, table.catalog))
    operation = Operation.OVERWRITE if files.removed else Operation.APPEND
    snapshot = _FileReplacement(operation, staged, table.io, marked_uuid(table), {POSITION: properties[POSITION]})
    snapshot.merges_manifests, snapshot.keeps_rows = merges_manifests, keeps_rows
    for data_file in files.added:
        snapshot.append_data_file(data_file)
    for data_file in files.removed:
        snapshot.delete_data_file(data_file)
    updates, requirements = snapshot._commit()  # it requires that the branch still has the same snapshot
    updates = (*_schema_updates(files), *updates, update.SetPropertiesUpdate(updates=properties))
    if expired:
        updates += (update.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": expired}),)
    requirements += (
        update.AssertTableUUID(uuid=table.metadata.table_uuid),
        update.AssertCurrentSchemaId.model_validate({"current-schema-id": table.metadata.current_schema_id}),
    )
    table._do_commit(updates, requirements)


def commit_position(table: Table, position: TablePosition) -> None:
    """Commit a snapshot that has another position, and the same rows. Raises what ``commit`` raises."""
    properties = {POSITION: msgspec.json.encode(position).decode()}
    staged = _UnchangedTransaction(Table(table.name(), table.metadata, "", table.io, table.catalog))
    updates, requirements = _FileReplacement(
        Operation.APPEND, staged, table.io, marked_uuid(table), properties
    )._commit()
    requirements += (update.AssertTableUUID(uuid=table.metadata.table_uuid),)
    table._do_commit((*updates, update.SetPropertiesUpdate(updates=properties)), requirements)


def _schema_updates(files: DataFiles) -> list[update.TableUpdate]:
    schema = files.metadata.schema()
    if schema.schema_id == files.table.metadata.current_schema_id:
        return []
    if schema.schema_id in files.table.schemas():
        return [update.SetCurrentSchemaUpdate.model_validate({"schema-id": schema.schema_id})]
    return [update.AddSchemaUpdate(schema=schema), update.SetCurrentSchemaUpdate.model_validate({"schema-id": -1})]
