"""What a follower decides about a leader's entries."""

from ottla.raft.consensus.replication import AcceptEntries, RejectEntries, decide_append


class Log:
    """Has three entries of each term from 1000 on. Python shares smaller integers, which would hide a wrong ``is``."""

    base_index, last_index = 0, 5

    def term_at(self, index):
        return 1000 + (index - 1) // 3


def test_after_a_gap_the_follower_asks_for_its_first_missing_entry():
    assert decide_append(Log(), 6, 1001, []) == decide_append(Log(), 9, 1001, []) == RejectEntries(6)


def test_after_a_conflict_the_follower_asks_for_the_whole_term():
    assert decide_append(Log(), 5, 1000, []) == decide_append(Log(), 5, 1002, []) == RejectEntries(4)


def test_only_an_entry_of_another_term_truncates_the_log():
    same, other, new = (b"", 4, 1001), (b"", 5, 1002), (b"", 6, 1002)
    assert decide_append(Log(), 3, 1000, [same]) == AcceptEntries(None, (), matched=4)
    assert decide_append(Log(), 5, 1001, [new]) == AcceptEntries(None, [new], matched=6)
    assert decide_append(Log(), 3, 1000, [same, other, new]) == AcceptEntries(5, [other, new], matched=6)
