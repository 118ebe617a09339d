"""What a repartition topic has beside the records: marks, and a header that orders each record.

Each task before the topic is a channel, named by its unit and partition number. At a commit it writes a mark to every
partition, behind its records:

    ottla.streams.time   "CHANNEL WATERMARK", as text
    ottla.streams.state  one byte: AT_END if the task has handled all its input, plus HAS_SENT if records precede it

If the order of records matters behind the topic, each has a first header, which no step sees:

    ottla.streams.order  | watermark: i64 | watermark of its input partition: i64 | written: i64 | channel |

``TimedBatch`` explains the three times, and ``state.merge`` how they are used.
"""

import struct
from typing import NamedTuple

from .event_time import NEVER
from .rows import Headers

MARK, STATE, ORDER = "ottla.streams.time", "ottla.streams.state", "ottla.streams.order"
AT_END, HAS_SENT = 1, 2
ORDER_TIMES = struct.Struct(">qqq")
IDLE = 1 << 62
"""The watermark with which older releases let the next task follow its own clock. It tells nothing of the input."""


class Mark(NamedTuple):
    """The progress of one channel."""

    channel: str
    time_ms: int
    is_at_end: bool = False
    has_sent: bool = False

    @property
    def headers(self) -> Headers:
        """The headers of the mark's record."""
        state = AT_END * self.is_at_end + HAS_SENT * self.has_sent
        return ((MARK, f"{self.channel} {self.time_ms}".encode()), (STATE, bytes([state])))


def read_mark(headers: Headers) -> Mark:
    """Return the mark in headers that begin with MARK."""
    channel, _, time = (headers[0][1] or b"").decode().rpartition(" ")
    [state] = dict(headers).get(STATE) or b"\0"
    return Mark(channel, known_watermark(int(time)), bool(state & AT_END), bool(state & HAS_SENT))


def known_watermark(time_ms: int) -> int:
    """Return a watermark that any release has written."""
    return NEVER if time_ms == IDLE else time_ms


def channel_of(unit: str, number: int) -> str:
    """Return the name of a task's channel."""
    return f"{unit} {number}"
