"""One checker for each generation of the quorum.

A recovery may lose committed entries, and the old voters may continue.
"""

from collections.abc import Callable
from typing import Any

from ottla.raft.consensus.voter_set import VoterRecord, VoterSet
from ottla.raft.consensus.wal import WriteAheadLog
from ottla.raft.consensus.wal_format import WalRecord
from ottla.raft.peers.identity import FIRST_GENERATION, Generation

from ..loop import PROCESS
from .safety_checker import SafetyChecker


class _Ignored(SafetyChecker):
    """A checker for a log that must not count: no node follows it yet, or it is on another disk than its voter's."""

    def opened(self, host: str, wal: WriteAheadLog, snapshot: VoterRecord | None) -> None:
        pass

    def wrote(self, host: str, record: WalRecord) -> None:
        pass

    def synced(self, host: str) -> None:
        pass

    def breaks(self, text: str) -> None:
        pass


class _Continued(SafetyChecker):
    """The checker of a generation that begins after entry ``committed_last``."""

    def opened(self, host: str, wal: WriteAheadLog, snapshot: VoterRecord | None) -> None:
        if not self.committed:  # by the node that has begun it
            self.committed = {wal.base_index: wal.term_at(wal.base_index)}
        super().opened(host, wal, snapshot)


class GenerationCheckers:
    """A process reports to the checker of the generation that it follows, as ``followed`` says.

    While ``is_recovering``, a node writes the log of a generation that nobody follows yet.
    """

    def __init__(self, first: SafetyChecker, followed: Callable[[str], Generation]) -> None:
        self._followed = followed
        self._first = first
        self._each = {FIRST_GENERATION: first}
        self._expected: dict[str, SafetyChecker] = {}  # by the tag of a generation that may begin
        self._ignored = self._new(_Ignored)
        self.is_recovering = False
        self.strangers: set[str] = set()  # processes that run with a voter's id on another disk

    def expect(self, tag: str, index: int, registers: dict[int, int]) -> None:
        """Note the state with which a generation begins, if its recovery succeeds."""
        checker = self._expected[tag] = self._new(_Continued)
        checker.committed, checker.committed_last = {}, index
        checker.values = {key: [(index, value)] for key, value in registers.items()}

    def follow(self, generation: Generation) -> None:
        """Note that a node follows this generation."""
        if generation not in self._each:
            self._each[generation] = self._expected[generation.tag]

    def add_host(self, host: str) -> None:
        """Note a new node in all generations."""
        for checker in (*self._each.values(), *self._expected.values(), self._ignored):
            checker.forget(host)

    def _new(self, kind: type[SafetyChecker]) -> SafetyChecker:
        first = self._first
        checker = kind(list(first.logs), VoterSet({}))
        checker.broken, checker.counts, checker.snapshots = first.broken, first.counts, first.snapshots
        return checker

    def __getattr__(self, name: str) -> Any:
        process = PROCESS.get()
        is_ignored = self.is_recovering or process in self.strangers
        return getattr(self._ignored if is_ignored else self._each[self._followed(process)], name)
