"""The control data of a repartition topic: watermark records ("marks"), and a header that orders each record.

Each upstream task is a channel, named by its subtopology and partition number. At a commit it writes a watermark record
to every partition, after its data records. A watermark record has two headers:

    ottla.streams.time   "CHANNEL WATERMARK", as text
    ottla.streams.state  | complete: i64 | pending: i64 | wall clock: i64 | has sent records since its last mark: u8 |

If the order of records matters downstream, each data record begins with this header, which is hidden from the steps:

    ottla.streams.order  | watermark: i64 | watermark of its input partition: i64 | written: i64 | channel |

``TimedBatch`` explains the three times, and ``input_merge`` how they are used.

If stores downstream lack records after a change, a watermark record has this header in place of its second one:

    ottla.streams.gap    the arguments of ``Step.miss``, as a JSON array
"""

import json
import struct
from collections.abc import Collection
from typing import NamedTuple

from ottla.common.streams_topics import WATERMARK_HEADER

from ..legacy import idle_watermarks
from ..rows import Headers
from .watermarks import NEVER

MARK, STATE, ORDER = WATERMARK_HEADER, "ottla.streams.state", "ottla.streams.order"
GAP = "ottla.streams.gap"
MARK_STATE = struct.Struct(">qqq?")
ORDER_TIMES = struct.Struct(">qqq")
NONE_PENDING = 1 << 62


class WatermarkRecord(NamedTuple):
    """A record in which an upstream task (``channel``) reports its watermark (``time_ms``) and its progress.

    The task has sent the results of all input that was written to the cluster before ``complete_ms``. Only results of
    open windows, timers and expiries may follow, with event times from ``pending_ms`` on. ``complete_ms`` and
    ``now_ms``, the time of the report, are wall-clock times.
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
    """Parse a watermark record's headers. The MARK header must be first. Older releases wrote no STATE header."""
    channel, _, time = (headers[0][1] or b"").decode().rpartition(" ")
    state = dict(headers).get(STATE)
    fields = MARK_STATE.unpack_from(state) if state else (NEVER, NONE_PENDING, 0, False)
    return WatermarkRecord(channel, idle_watermarks.watermark(int(time)), *fields)


def gap_headers(channel: str, time_ms: int, topics: Collection[str] | None) -> Headers:
    """Return the headers of a watermark record that only reports missed rows."""
    gap = json.dumps([time_ms, None if topics is None else sorted(topics)])
    return (MARK, f"{channel} {NEVER}".encode()), (GAP, gap.encode())


def channel_of(subtopology: str, number: int) -> str:
    """Return the channel name, which identifies an upstream task in the headers of a repartition topic."""
    return f"{subtopology} {number}"
