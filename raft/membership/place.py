"""Where a node is in the quorum's log."""

from typing import NamedTuple

from ..consensus.voter_set import VoterRecord
from ..consensus.wal import EntryId


class LogPosition(NamedTuple):
    """An applied entry, and the voters in force there. An observer or voter can continue from it."""

    entry: EntryId
    voters: VoterRecord
