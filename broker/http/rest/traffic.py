"""Rates of connections, from what each had counted at two looks."""

from collections.abc import Mapping
from typing import NamedTuple

BETWEEN_LOOKS_S = 1.0
ConnectionKey = tuple[int, str]
"""A node, and the address from which a client is connected to it."""


class TrafficSample(NamedTuple):
    """The bytes that a node has received from a client and sent to it, and its requests, in all or a second.

    None: it is not known.
    """

    received: float | None = None
    sent: float | None = None
    requests: float | None = None


class _Look(NamedTuple):
    at_s: float
    counted: Mapping[ConnectionKey, TrafficSample]


class TrafficSamples:
    """Remembers the last two looks that were far enough apart."""

    def __init__(self) -> None:
        self._before = self._last = _Look(0.0, {})

    def rates(self, now_s: float, counted: Mapping[ConnectionKey, TrafficSample]) -> dict[ConnectionKey, TrafficSample]:
        """Return the rates a second of the connections that an earlier look has seen."""
        if now_s - self._last.at_s >= BETWEEN_LOOKS_S:
            self._before, self._last = self._last, _Look(now_s, counted)
        seconds, before = now_s - self._before.at_s, self._before.counted
        return {
            place: TrafficSample(*(_rate(old, new, seconds) for old, new in zip(before[place], now, strict=True)))
            for place, now in counted.items()
            if place in before
        }


def _rate(old: float | None, new: float | None, seconds: float) -> float | None:
    return None if old is None or new is None else max(0.0, new - old) / seconds
