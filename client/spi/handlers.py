"""SDK internals for Streams: the attempts, retries, spans and stopping that all runners of handlers share."""

from ..produce.send_spans import Traced
from ..runtime.attempts import Attempts, Span
from ..runtime.retries import RetryPolicy, counts, delay_range_s
from ..runtime.stopping import GRACE_S, Stop, finishing_at_sigterm, grace_of, let_others_finish
from ..runtime.traces import attempt_spans, is_configured

__all__ = [
    "GRACE_S",
    "Attempts",
    "RetryPolicy",
    "Span",
    "Stop",
    "Traced",
    "attempt_spans",
    "counts",
    "delay_range_s",
    "finishing_at_sigterm",
    "grace_of",
    "is_configured",
    "let_others_finish",
]
