"""The interface through which a task sends records."""

from typing import Protocol

from .rows import Rows


class Outputs(Protocol):
    """Sends records to topics, in the order of the calls for each partition."""

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        """Send rows, whose keys and values are bytes in ``encoded`` and objects in ``rows``. Never waits.

        If ``partition`` is None, the key of each row decides its partition.
        """


class NoOutputs:
    """Discards all records, for steps that only compute stores."""

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None: ...
