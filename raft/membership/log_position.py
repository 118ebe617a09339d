"""A node's position in the Raft log."""

from typing import NamedTuple

from ..consensus.voter_set import VoterRecord
from ..consensus.wal import EntryId


class LogPosition(NamedTuple):
    """An applied entry, and the voters in effect there. An observer or voter can continue from it."""

    entry: EntryId
    voters: VoterRecord
