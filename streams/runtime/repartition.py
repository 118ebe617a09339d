"""The control data of a repartition topic: watermark records ("marks"), and a header that orders each record.

Each upstream task is a channel, named by its subtopology and partition number. At a commit it writes a watermark record
to every partition, behind its records:

    ottla.streams.time   "CHANNEL WATERMARK", as text
    ottla.streams.state  | complete: i64 | pending: i64 | wall clock: i64 | has sent records since its last watermark
    record: u8 |

If the order of records matters downstream, each record has a first header, which no step sees:

    ottla.streams.order  | watermark: i64 | watermark of its input partition: i64 | written: i64 | channel |

``TimedBatch`` explains the three times, and ``input_merge`` how they are used.
"""

import struct
from typing import NamedTuple

from ottla.common.streams_topics import WATERMARK_HEADER

from ..rows import Headers
from .watermarks import NEVER

MARK, STATE, ORDER = WATERMARK_HEADER, "ottla.streams.state", "ottla.streams.order"
MARK_STATE = struct.Struct(">qqq?")
ORDER_TIMES = struct.Struct(">qqq")
NONE_PENDING = 1 << 62
IDLE = 1 << 62
"""The watermark that older releases wrote for an idle task. It says nothing about event time, so it reads as NEVER."""


class WatermarkRecord(NamedTuple):
    """A watermark record: the progress of one channel at ``now_ms`` by the wall clock.

    The upstream task has sent the results of all input that was written to the cluster before ``complete_ms``, also by
    that clock. Only results of open windows, timers and expiries may follow, with event times from ``pending_ms`` on.
    """

    channel: str
    time_ms: int
    complete_ms: int
    pending_ms: int
    now_ms: int
    has_sent: bool

    @property
    def headers(self) -> Headers:
        return ((MARK, f"{self.channel} {self.time_ms}".encode()), (STATE, MARK_STATE.pack(*self[2:])))


def read_mark(headers: Headers) -> WatermarkRecord:
    """Return the watermark record in headers that begin with MARK. Older releases wrote no STATE header."""
    channel, _, time = (headers[0][1] or b"").decode().rpartition(" ")
    state = dict(headers).get(STATE)
    fields = MARK_STATE.unpack_from(state) if state else (NEVER, NONE_PENDING, 0, False)
    return WatermarkRecord(channel, known_watermark(int(time)), *fields)


def known_watermark(time_ms: int) -> int:
    """Return a stored or received watermark, with the IDLE of older releases replaced by NEVER."""
    return NEVER if time_ms == IDLE else time_ms


def channel_of(subtopology: str, number: int) -> str:
    """Return the name of a task's channel."""
    return f"{subtopology} {number}"
