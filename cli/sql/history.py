"""Detects that a scan of a change-data-capture topic has superseded or deleted rows, which distort sums and counts."""

import pyarrow as pa

from ottla.client.capture.table_headers import TABLE

KEYS_MAX = 100_000
"""A table with more keys is assumed to have superseded rows."""


class HistoryCheck:
    """Detects repeated keys and deletions among the rows of a captured table in one scan."""

    def __init__(self) -> None:
        self._keys: set[int] = set()  # their hashes

    def has_old_rows(self, batch: pa.RecordBatch) -> bool:
        """Return whether a CDC batch shows that the scan includes outdated rows: it has a deletion or a repeated key.

        The batch must not be empty. Beyond ``KEYS_MAX`` keys, a repetition is assumed.
        """
        if not any(header["key"] == TABLE for header in batch["_headers"][0].as_py() or ()):
            return False
        keys = batch["_key"].drop_null().to_pylist()
        expected = len(self._keys) + len(keys)
        self._keys.update(hash(repr(key)) for key in keys)
        return len(self._keys) < expected or expected > KEYS_MAX or any(batch["_deleted"].to_pylist())
