"""Masking of client frames with XOR (RFC 6455, section 5.3).

It is no encryption. It prevents that data sent by a program looks like HTTP to a proxy that does not know WebSockets.
"""

from collections.abc import Callable

from ottla.log.environment.chance import RandomSource

KEY_BYTES = 4
DRAWN_BYTES = 4096
"""Number of random bytes fetched at once, because each fetch is a system call."""


class MaskingKeys:
    """Source of masking keys: each frame gets a new, unguessable one (RFC 6455, section 5.3)."""

    def __init__(self, chance: RandomSource) -> None:
        self._chance = chance
        self._drawn = b""
        self._at = 0

    def next(self) -> bytes:
        """Return the next key, four bytes."""
        at = self._at
        if at == len(self._drawn):
            self._drawn, at = self._chance.token_bytes(DRAWN_BYTES), 0
        self._at = at + KEY_BYTES
        return self._drawn[at : self._at]


def mask_in_python(key: bytes, data: bytearray) -> None:
    """XOR ``data`` in place with the repeated ``key``. This treats both as one long number."""
    size = len(data)
    pad = key * (size // KEY_BYTES + 1)
    data[:] = (int.from_bytes(data, "little") ^ int.from_bytes(pad[:size], "little")).to_bytes(size, "little")


def _fastest() -> Callable[[bytes, bytearray], None]:
    # aiohttp's compiled function is forty times as fast, but its module is not part of aiohttp's public interface.
    try:
        from aiohttp._websocket.helpers import websocket_mask
    except ImportError:
        return mask_in_python
    return websocket_mask


apply_mask = _fastest()
"""XOR a bytearray in place with a key of four bytes."""
