"""Converts the watermark that earlier releases sent for an idle task, in repartition topics and in saved times."""

from collections.abc import Mapping

from ottla.common.streams_topics import REPARTITION_SUFFIX

from ..runtime.watermarks import NEVER

IDLE = 1 << 62
"""It says nothing about event time, so it reads as NEVER."""


def watermark(time_ms: int) -> int:
    """Return the time of a watermark record."""
    return NEVER if time_ms == IDLE else time_ms


def task_times(times: Mapping[str, int]) -> dict[str, int]:
    """Return the saved times of a task. They have the last watermark of each channel, under "TOPIC CHANNEL"."""
    return {key: watermark(it) if f"{REPARTITION_SUFFIX} " in key else it for key, it in times.items()}
