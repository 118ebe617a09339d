"""The messages and windows of pushes. tests/simulation/test_distant_replicas.py has whole clusters."""

import heapq
import statistics
from itertools import count

import pytest

from ottla.broker.replication.push_messages import FIRST_PIECE, NEXT_PIECE, PushDecoder, decode_receipt, encode_push
from ottla.broker.replication.push_windows import CatchUpWindow
from ottla.protocol.frames import BadFrame

RESULT = (7, 1, 4, 10, 0)


def test_a_first_piece_discards_earlier_ones_and_a_whole_push_passes_between_pieces() -> None:
    decoder = PushDecoder(10)
    for message in (FIRST_PIECE + b"old", FIRST_PIECE + b"ab", NEXT_PIECE):
        assert decoder.decode(message) == ((), [])
    assert decoder.decode(encode_push([3], [RESULT], has_pieces=False) + b"live") == ((3,), [(7, 1, b"live", 10, 0)])
    decoder.decode(NEXT_PIECE + b"cd")
    assert decoder.decode(encode_push([5], [RESULT], has_pieces=True)) == ((5,), [(7, 1, b"abcd", 10, 0)])


@pytest.mark.parametrize(
    "message",
    [
        b"\x84",
        FIRST_PIECE + bytes(11),
        encode_push([5], [RESULT], has_pieces=True),
        encode_push([5], [], has_pieces=False),
    ],
    ids=["short", "too large", "no pieces", "no result"],
)
def test_an_invalid_message_is_refused(message: bytes) -> None:
    with pytest.raises(BadFrame):
        PushDecoder(10).decode(message)
    with pytest.raises(BadFrame):
        decode_receipt(message)


@pytest.mark.parametrize("senders", [1, 2, 6])
@pytest.mark.parametrize(("bytes_per_s", "round_trip_s"), [(750e3, 0.001), (5e6, 0.001), (5e6, 0.06), (100e6, 0.06)])
def test_windows_fill_a_link_but_not_its_unlimited_queue(bytes_per_s: float, round_trip_s: float, senders: int) -> None:
    windows, order = [CatchUpWindow() for _ in range(senders)], count()
    receipts = [(0.2 * number, next(order), window, None) for number, window in enumerate(windows)]
    free_s, moved, waits = 0.0, 0, []
    while receipts[0][0] < 4:
        now_s, _, window, flight = heapq.heappop(receipts)
        window.senders = senders
        if flight is not None:
            window.confirmed(flight, now_s)
        while window.is_open:
            for size in [window.piece_bytes] if window.in_flight else [0, window.piece_bytes]:
                free_s = max(free_s, now_s) + size / bytes_per_s
                heapq.heappush(receipts, (free_s + round_trip_s, next(order), window, window.sent(size, now_s)))
                moved += size * (now_s > 2)
        waits.append(free_s - now_s)
    assert moved > 0.6 * 2 * bytes_per_s
    assert statistics.median(waits[len(waits) // 2 :]) < 0.04 + 0.005 * senders
