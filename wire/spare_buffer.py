"""Reuses the buffer of the last large message. A new buffer must be cleared first, which costs as much as a copy."""

import sys

SPARE_BYTES_MIN, SPARE_BYTES_MAX = 256 << 10, 5 << 20
"""Smaller buffers are cheap, and larger ones are rare."""


class SpareBuffer:
    """Remembers one buffer that was passed on, and returns it again once nothing else refers to it.

    A memoryview refers to its buffer, so a receiver may keep any part of a message for as long as it wants.
    """

    __slots__ = ("_buffer", "_unshared")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._unshared = sys.getrefcount(self._buffer)  # the number depends on the version of Python

    def offer(self, buffer: bytearray) -> None:
        """Remember the buffer of a complete message."""
        if SPARE_BYTES_MIN <= len(buffer) <= SPARE_BYTES_MAX:
            self._buffer = buffer

    def take(self, size: int) -> bytearray | None:
        """Return a buffer of ``size`` bytes, or None if the spare one is in use or its size is too different.

        The returned buffer still has an earlier message. The caller must overwrite all of it before passing it on.
        """
        missing = size - len(self._buffer)
        if not -size < missing < size >> 3 or sys.getrefcount(self._buffer) != self._unshared:
            return None
        buffer, self._buffer = self._buffer, bytearray()
        if missing > 0:
            buffer += bytes(missing)
        else:
            del buffer[size:]
        return buffer
