"""Reports errors to the senders of records."""

from collections.abc import Sequence

from ..metrics import ProducerCounters
from .open_transaction import CurrentTransaction
from .outcome import SendWaiter


class FailureReporter:
    """Resolves the futures of records that were not stored, and counts them."""

    def __init__(self, tally: ProducerCounters, transaction: CurrentTransaction | None = None) -> None:
        self._tally = tally
        self._transaction = transaction

    def report(self, futures: Sequence[SendWaiter | None], error: Exception) -> None:
        """Fail these futures. None stands for a record whose outcome another future reports.

        In a transaction they all get its first error.
        """
        self._tally.failed += len(futures)
        if self._transaction is not None:
            error = self._transaction.fail(error)
        for future in futures:
            if future is not None and not future.done():
                future.set_exception(error)
                if self._transaction is not None:
                    future.exception()  # The transaction raises it, so asyncio need not warn if nobody looks here.
