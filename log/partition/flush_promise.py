"""The flush promise: a file in a partition's directory which says that every acknowledged record was durable.

A replica with the promise has lost nothing after a power failure, so an unclean stop does not remove it from the ISR.
(KIP-966 counts on the page cache instead; see docs/guarantees.md.) The file is written after a sync, and removed
durably before the first acknowledgement that does not wait for one.
"""

from pathlib import Path

from ..environment.storage import Storage

PROMISE_FILE = "flush.ack"


class FlushPromise:
    """The promise file of one partition. ``given`` is true from when it is durable until its removal is durable."""

    def __init__(self, storage: Storage, directory: Path) -> None:
        self._storage = storage
        self._directory = directory
        self.given = storage.exists(directory / PROMISE_FILE)

    def continue_in(self, directory: Path) -> None:
        """Use ``directory`` from now on, which has a durable copy of the promise if it is given."""
        self._directory = directory

    def give(self) -> None:
        """Write the promise, after all records that were appended before acknowledgements waited are synced.

        Blocks. Raises OSError.
        """
        self._storage.open(self._directory / PROMISE_FILE, create=True).close()
        self._storage.sync_directory(self._directory)
        self.given = True

    def take_back(self) -> None:
        """Remove the promise durably. Blocks. Raises OSError."""
        self._storage.remove(self._directory / PROMISE_FILE)
        self._storage.sync_directory(self._directory)
        self.given = False
