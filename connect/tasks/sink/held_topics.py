"""A sink task holds (pauses) a topic after an error that concerns only that topic. See ``model.blaming``.

The partitions of a held topic stay assigned, so nothing is rebalanced. They are paused, and their offsets are not
committed. After a backoff they begin again at the destination's offsets, as after an assignment. The topic is reported
as held until the step that failed has succeeded.
"""

import logging
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from ottla.common.backoff import exponential_s

from ...model import Batch, DestinationError, Record
from ...secrets import hide
from ..progress import REASON_MAX, TaskProgress
from ..supervisor import HELD_PAUSE_MAX_S, PAUSE_MAX_S, PAUSE_MIN_S, code_of

log = logging.getLogger("ottla.connect")


@dataclass(slots=True)
class _Hold:
    reason: str
    code: str
    failures: int
    retry_s: float | None  # None once it is being tried again
    unwritten: Mapping[int, int] = field(default_factory=dict)  # the first offsets of the write that failed


def blamed(error: Exception, record: Record) -> Exception:
    """Mark an error as caused by a record. Its topic is then held, and no other partition of it goes on meanwhile."""
    vars(error).update(blamed_topic=record.topic, blamed_record=(record.partition or 0, record.offset or 0))
    return error


class HeldTopics:
    """The topics that a sink task has paused after errors. ``topics`` lists the topics of all the sink's tasks."""

    def __init__(self, topics: Collection[str], progress: TaskProgress) -> None:
        self._topics, self._progress = frozenset(topics), progress
        self._holds: dict[str, _Hold] = {}

    def __bool__(self) -> bool:
        return bool(self._holds)

    def is_paused(self, topic: str) -> bool:
        """Whether a topic is held back after an error, and still waits for its next retry."""
        return topic in self._holds and self._holds[topic].retry_s is not None

    def without_paused(self, batch: Batch) -> Batch:
        return Batch.of([each for each in batch.columns if not self.is_paused(each.topic)]) if self else batch

    def hold(self, error: Exception, unwritten: Mapping[int, int] | None = None, *, is_costly: bool = False) -> str:
        """Pause the topic that caused ``error`` until a later retry, and return its name.

        Returns "" if the whole task must fail instead: the error blames none of its topics, or all would then be held.
        ``unwritten`` has the first offsets of the failed write, by partition. With ``is_costly``, a retry is expensive,
        so the backoff may grow to PAUSE_MAX_S even for a DestinationError.
        """
        topic: str = getattr(error, "blamed_topic", "")
        if topic not in self._topics or self._topics <= {topic, *self._holds}:
            return ""
        before = self._holds.get(topic) or _Hold("", "", 0, None)
        longest_s = HELD_PAUSE_MAX_S if isinstance(error, DestinationError) and not is_costly else PAUSE_MAX_S
        retry_s = self._progress.now_s() + exponential_s(before.failures, PAUSE_MIN_S, longest_s)
        reason = self._progress.completed_hint(hide(str(error) or type(error).__name__))
        if reason != before.reason:
            log.warning("%s holds the topic %s, and writes the others: %s", self._progress.name, topic, reason)
        self._holds[topic] = _Hold(reason, code_of(error), before.failures + 1, retry_s, unwritten or before.unwritten)
        self._report()
        return topic

    def take_due(self) -> list[str]:
        now_s = self._progress.now_s()
        due = [topic for topic, hold in self._holds.items() if hold.retry_s is not None and hold.retry_s <= now_s]
        for topic in due:
            self._holds[topic].retry_s = None
        return due

    def retried(self) -> list[str]:
        """Return the held topics that are being tried again."""
        return [topic for topic in self._holds if not self.is_paused(topic)]

    def unwritten(self, topic: str) -> Mapping[int, int]:
        """Return the first offsets of a held topic's failed write, by partition."""
        return self._holds[topic].unwritten

    def release(self, topic: str) -> None:
        """Stop holding a topic after a successful retry, unless it has been paused again meanwhile."""
        if topic in self._holds and not self.is_paused(topic):
            del self._holds[topic]
            log.info("%s no longer holds the topic %s.", self._progress.name, topic)
            self._report()

    def clear(self) -> None:
        self._holds.clear()
        self._report()

    def _report(self) -> None:
        progress, first = self._progress, min(self._holds, default=None)
        if first is None:
            progress.held, progress.held_code = "", None
        else:
            others = f" (and {len(self._holds) - 1} more)" if len(self._holds) > 1 else ""
            progress.held = f"the topic {first}{others} is held: {self._holds[first].reason}"[:REASON_MAX]
            progress.held_code = self._holds[first].code
        progress.wait_for("held", progress.held and f"the destination, since {progress.held}")
