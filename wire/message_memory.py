"""The interface through which a connection reserves memory for a message that is still arriving."""

from typing import Protocol

TIGHT_READ_BYTES = 8 << 10
"""Size of a read while memory is short. Each connection may get one read before it is paused."""


class Budget(Protocol):
    """The memory of all connections."""

    is_tight: bool
    """Whether memory is short."""


class MessageMemory(Protocol):
    """The reservation of one connection."""

    is_waiting: bool
    """Whether the reservation was asked for but is not granted yet. Meanwhile the connection must not be read."""

    @property
    def budget(self) -> Budget:
        """The budget of which the reservation is a part."""

    def reserve(self, size: int) -> bool:
        """Reserve ``size`` bytes in place of any earlier ones. Returns False if the connection must wait for them."""

    def release(self) -> None:
        """Give up the reservation, or the wait for it."""

    def close(self) -> None:
        """Release the reservation for good, because the connection is lost."""
