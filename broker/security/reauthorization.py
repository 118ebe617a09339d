"""Authorizes requests again while they wait or stream, whenever users, ACLs or the security mode change.

A request that delivers something, such as records, jobs or an assignment, is cancelled as soon as it loses a
permission, exactly as if its client had disconnected. So jobs that it has just acquired become available again.

A request that changes something is not registered here. Once its change is under way, only its real result is a true
response: an authorization error would claim that nothing has happened.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class _InFlight:
    task: asyncio.Task[object]
    authorize: Callable[[], None]
    refusal: Exception | None = None


class Reauthorization:
    """Tracks one listener's waiting requests, and cancels those that lose a permission."""

    def __init__(self) -> None:
        self._requests: dict[_InFlight, None] = {}

    def __len__(self) -> int:
        return len(self._requests)

    @contextmanager
    def while_authorized(self, authorize: Callable[[], None]) -> Iterator[None]:
        """Call ``authorize`` at each security change, and abort the ``with`` block with any error it raises."""
        task = asyncio.current_task()
        assert task is not None
        request, cancelling = _InFlight(task, authorize), task.cancelling()
        self._requests[request] = None
        try:
            yield
        except asyncio.CancelledError:
            if request.refusal is None or task.cancelling() > cancelling + 1:  # also cancelled by its owner
                raise
        finally:
            self._requests.pop(request, None)
            if request.refusal is not None:
                task.uncancel()
        if request.refusal is not None:
            raise request.refusal

    def security_changed(self) -> None:
        """Cancel the requests that are not authorized any more."""
        for request in list(self._requests):
            try:
                request.authorize()
            except Exception as refusal:
                del self._requests[request]
                request.refusal = refusal
                request.task.cancel()
