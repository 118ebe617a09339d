"""Damages frames at random, for the fuzz tests of parsers."""

import random

EDGES = (b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", b"\x80\x00\x00\x00", b"\xff\xff\xff\xff\x0f", b"\x00", b"\xff" * 10)


def spoilt(frame: bytes, rng: random.Random) -> bytes:
    """Return a frame with some bytes changed, cut, doubled, or replaced by an extreme length."""
    data = bytearray(frame)
    for _ in range(rng.choice((1, 1, 2, 5))):
        at = rng.randrange(8, max(9, len(data))) if rng.random() < 0.9 else rng.randrange(len(data) or 1)
        match rng.randrange(5):
            case 0:
                data[at : at + 1] = bytes([rng.randrange(256)])
            case 1:
                del data[at : at + rng.randrange(1, 9)]
            case 2:
                data[at:at] = data[at : at + rng.randrange(1, 30)]
            case 3:
                edge = rng.choice(EDGES)
                data[at : at + len(edge)] = edge
            case _:
                data = data[:at]
    return bytes(data)
