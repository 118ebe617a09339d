"""The common outcome of records that are sent together."""

import asyncio
from typing import Any


class SharedResult:
    """The common outcome of records in one or more batches. Each batch has it as the waiter of one record.

    ``future`` gets the result once all batches are stored, or the first error.
    """

    __slots__ = ("_left", "future")

    def __init__(self, future: "asyncio.Future[None]") -> None:
        self.future = future
        self._left = 0

    def wait_for_another(self) -> "SharedResult":
        """Wait for one more batch."""
        self._left += 1
        return self

    def done(self) -> bool:
        """Return whether a batch has failed, or nobody waits any more."""
        return self.future.done()

    def set_result(self, _: object) -> None:
        """Note that one of the batches is stored."""
        self._left -= 1
        if not self._left:
            self.future.set_result(None)

    def set_exception(self, error: Exception) -> None:
        """Note that one of the batches has failed."""
        self.future.set_exception(error)

    def exception(self) -> BaseException | None:
        """Return the error, which asyncio then does not report."""
        return self.future.exception()


SendWaiter = asyncio.Future[Any] | SharedResult
"""The object to which a producer reports the outcome of a record."""
