"""An encoder of WebSocket frames that shares no code with the product."""

import struct


def encode(opcode: int, payload: bytes, key: bytes | None = None, *, final: bool = True) -> bytes:
    """Encode a frame byte by byte after RFC 6455, without the product's own code."""
    first = (0x80 if final else 0) | opcode
    mask = 0x80 if key is not None else 0
    if len(payload) < 126:
        head = bytes([first, mask | len(payload)])
    elif len(payload) < 65_536:
        head = bytes([first, mask | 126]) + struct.pack(">H", len(payload))
    else:
        head = bytes([first, mask | 127]) + struct.pack(">Q", len(payload))
    if key is None:
        return head + payload
    pad = (key * (len(payload) // 4 + 1))[: len(payload)]
    masked = (int.from_bytes(payload, "big") ^ int.from_bytes(pad, "big")).to_bytes(len(payload), "big")
    return head + key + masked
