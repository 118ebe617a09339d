"""Decisions of leader and follower about AppendEntries (Raft paper, sections 5.3 and 5.5). Pure functions.

They replace PySyncObj's own, which truncate matching entries (D1), revoke late acknowledgements (D4) and can step back
forever (D13). The defects are listed by these numbers in docs/internals/raft.md.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

Entry = tuple[bytes, int, int]


class RaftLogView(Protocol):
    """A read-only view of a Raft log, which has the entries after ``base_index`` up to ``last_index``."""

    @property
    def base_index(self) -> int:
        """Index of the last entry that log compaction has removed, or 0."""
        ...

    @property
    def last_index(self) -> int: ...

    def term_at(self, index: int) -> int: ...


@dataclass(frozen=True, slots=True)
class RejectEntries:
    """The follower's log does not match at ``prev_index``. The leader should retry from ``next_index``."""

    next_index: int


@dataclass(frozen=True, slots=True)
class AcceptEntries:
    """A follower's decision to accept entries. Once applied, its log equals the leader's up to ``matched``."""

    truncate_from: int | None  # first entry that differs from the leader's
    append: Sequence[Entry]  # entries that are missing here, in order
    matched: int


def decide_append(
    log: RaftLogView, prev_index: int, prev_term: int, entries: Sequence[Entry]
) -> AcceptEntries | RejectEntries:
    """Return what a follower does with entries that follow (prev_index, prev_term) in the leader's log.

    Only an entry with a conflicting term causes a truncation, so a repeated or late message changes nothing. PySyncObj
    also truncates matching entries (its defect D1).
    """
    if prev_index > log.last_index:
        return RejectEntries(log.last_index + 1)
    if prev_index < log.base_index:
        # Entries that a snapshot replaced are committed, so they equal the leader's and need no comparison.
        in_snapshot = min(log.base_index - prev_index, len(entries))
        if in_snapshot < log.base_index - prev_index:
            return AcceptEntries(None, (), prev_index + in_snapshot)
        return decide_append(log, log.base_index, log.term_at(log.base_index), entries[in_snapshot:])
    if log.term_at(prev_index) != prev_term:
        return RejectEntries(_start_of_term(log, prev_index))
    for position, (_, index, term) in enumerate(entries):
        if index > log.last_index or log.term_at(index) != term:
            truncate_from = index if index <= log.last_index else None
            return AcceptEntries(truncate_from, entries[position:], prev_index + len(entries))
    return AcceptEntries(None, (), prev_index + len(entries))


def _start_of_term(log: RaftLogView, index: int) -> int:
    # Skip the whole conflicting term in one round trip (end of the paper's section 5.3). Entry 1 and the base are the
    # same in all logs.
    term, lowest = log.term_at(index), max(log.base_index + 1, 2)
    while index > lowest and log.term_at(index - 1) == term:
        index -= 1
    return max(index, lowest)


def majority_index(matches: Sequence[int]) -> int:
    """Return the highest index that more than half of the voters have. ``matches`` has one element per voter."""
    return sorted(matches, reverse=True)[len(matches) // 2]


@dataclass(slots=True)
class Progress:
    """A leader's knowledge of one follower, during one term.

    Invariant: match < next. Entries in (window_start, next) are in transit.
    """

    next: int  # first entry not sent yet
    now: float  # creation time, in monotonic seconds
    match: int = 0  # last entry known to be durable on the follower; 0 if none is
    window_start: int = 0
    probing: bool = True  # one message at a time, until the follower accepts one
    probe_sent: bool = False
    last_sent: int = 0  # last entry of the last message with entries, or of the probe
    commit_sent: int = 0  # commit index in the last message sent
    responded_at: float = 0.0  # time of the last response of this term
    moved_at: float = 0.0  # last time that match rose, sending started over, or a stall was checked
    leaves: bool = False  # its removal is not committed yet: it gets heartbeats only

    def __post_init__(self) -> None:
        self.window_start = self.next - 1
        self.responded_at = self.moved_at = self.now

    @property
    def waiting(self) -> bool:
        """Whether the leader has sent a probe or entries that the follower has not acknowledged yet."""
        return self.probe_sent or (not self.probing and self.next > self.match + 1)

    def sent(self, through: int, commit: int, now: float) -> None:
        """Record that the follower was sent the entries up to index ``through``, with the commit index ``commit``."""
        if not self.waiting:
            self.moved_at = now
        # A follower commits only up to the last entry that the message has matched, so it learns no more than that.
        self.commit_sent, self.last_sent = min(commit, through), through
        if self.probing:
            self.probe_sent = True
        else:
            # The logs are known to match, so further entries are sent without waiting for the response.
            self.next = max(self.next, through + 1)

    def accepted(self, matched: int, now: float) -> None:
        """Note that the follower has everything up to ``matched`` durably. This never lowers ``match`` (D4)."""
        if matched > self.match:
            self.match, self.moved_at = matched, now
        if matched >= self.next - 1:  # not just the response to a heartbeat
            self.probing = self.probe_sent = False
        self.window_start = max(self.window_start, matched)
        self.next = max(self.next, self.match + 1)

    def rejected(self, next_index: int, now: float) -> None:
        """Handle a rejection: probe again from ``next_index``, but never further ahead (see D13 in raft.md)."""
        # A late rejection must not go back to entries that were accepted since. Entry 1 is the same in all logs.
        self.next = max(min(self.next, next_index), self.match + 1, 2)
        self._start_over(now)

    def restart(self, last_index: int, now: float) -> None:
        """Rewind to the last known match, because messages may have been lost in a reconnect or a stall."""
        self.next = self.match + 1 if self.match else max(2, min(self.next, last_index + 1))
        self._start_over(now)

    def _start_over(self, now: float) -> None:
        self.window_start = self.next - 1
        self.probing, self.probe_sent = True, False
        self.commit_sent = 0
        self.moved_at = now
