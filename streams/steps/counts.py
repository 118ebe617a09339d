"""The counts of a step, and the log of the records that it drops."""

import logging
import time
from collections import Counter
from dataclasses import dataclass, field

from ..rows import InputRecordOrigin

log = logging.getLogger("ottla.streams")

LOG_INTERVAL_S = 60.0
"""Each step logs each reason at most once in this time."""
REASONS = {
    "late": "it is later than disorder and grace allow",
    "skipped": 'the step failed, and on_error is "skip"',
    "no_key": "it has no key",
    "no_value": "it has no value",
}


@dataclass(slots=True)
class Counts:
    """The counts of a step in this worker. ``dropped`` has the number of dropped records by reason."""

    records: int = 0
    errors: int = 0
    seconds: float = 0.0
    is_slow: bool = False
    restamped: int = 0  # records written with another timestamp than their event time
    dropped: Counter[str] = field(default_factory=Counter)
    _logged_s: dict[str, float] = field(default_factory=dict)

    def drop(self, step: str, reason: str, count: int, record: InputRecordOrigin | None, detail: str = "") -> None:
        """Count dropped records, and log ``record``, which is one of them."""
        self.dropped[reason] += count
        if self.may_log(reason):
            which = "a record"
            if record is not None and record.offset >= 0:
                which = f"the record {record.topic}-{record.partition} at offset {record.offset}"
            why = REASONS.get(reason, reason) + (f" ({detail:.300})" if detail else "")
            log.warning("%s dropped %s: %s. Total for reason=%s: %d.", step, which, why, reason, self.dropped[reason])

    def may_log(self, subject: str) -> bool:
        """Return whether the step may log a message about this subject now."""
        now_s = time.monotonic()
        if now_s - self._logged_s.get(subject, -LOG_INTERVAL_S) < LOG_INTERVAL_S:
            return False
        self._logged_s[subject] = now_s
        return True
