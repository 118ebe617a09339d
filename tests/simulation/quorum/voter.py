"""A host of the simulated quorum: its clocks, its disk, and the voter that runs on it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from ..crashing_storage import CrashingStorage
from ..patches import EPOCH_S
from .machine import Machine


class HostClock:
    """A host's clocks: its wall clock is off by ``skew_s``, its monotonic one runs at ``rate`` and may jump ahead."""

    def __init__(self, now: Callable[[], float], start_s: float) -> None:
        self._now = now
        self._since, self._shown = now(), start_s
        self._rate = 1.0
        self.skew_s = 0.0

    def now_ms(self) -> int:
        return int((EPOCH_S + self._now() + self.skew_s) * 1000)

    def monotonic(self) -> float:
        return self._shown + (self._now() - self._since) * self._rate

    def disturb(self, rate: float, ahead_s: float = 0.0) -> None:
        """Let the monotonic clock run at this rate from now on, after a leap."""
        self._since, self._shown, self._rate = self._now(), self.monotonic() + ahead_s, rate


@dataclass
class Voter:
    """A host and the voter on it. ``process`` is None while none runs."""

    host: str
    node_id: int
    storage: CrashingStorage
    clock: HostClock
    incarnation: int = 0
    process: str | None = None
    quorum: Any = None  # a MetadataQuorum, or a QuorumRole where voters change
    machine: Machine = field(default_factory=Machine)
    runner: web.AppRunner | None = None
    disk_may_fail: bool = False  # a failing sync was arranged
    dies_in_write: bool = False  # a power cut within a write ends only the process
    stopping: bool = False
    directory: str = ""  # the id of the data directory on its disk; that of its own one is ``host``

    def __post_init__(self) -> None:
        self.directory = self.host

    @property
    def up(self) -> bool:
        return self.process is not None and self.quorum is not None
