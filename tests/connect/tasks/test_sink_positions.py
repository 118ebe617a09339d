"""Where a sink continues if its destination, its group and its topic disagree."""

import pytest

from ottla.client import ConfigError
from ottla.client.origins import continues
from ottla.connect.tasks.sink.positions import CommitMetadata, PartitionOffsets, first_offset
from ottla.protocol.mirrors import TopicOrigin


def first(*, start=0, **known):
    return first_offset("copy", ("t", 0), PartitionOffsets(start, 100, **known))


def test_a_commit_beyond_the_destination_counts_unless_the_destination_was_rolled_back():
    commit = {"committed": 50, "note": CommitMetadata(written=40)}
    assert [first(stored=offset, **commit) for offset in (39, 40, 41, 51)] == [39, 50, 50, 51]


def test_a_sink_stops_and_names_the_offsets_that_were_deleted_unwritten():
    assert first(start=20, stored=20) == 20
    with pytest.raises(ConfigError, match="the offsets 15 to 19 of t-0 were deleted"):
        first(start=20, stored=15)


def test_a_position_is_valid_in_a_copy_of_its_topic_up_to_the_fork_offset():
    origin = TopicOrigin("cluster", "original", forks=(100,))
    assert [continues(origin, "original", 0, offset) for offset in (99, 100, 101)] == [True, True, False]
    assert [continues(origin, "original", 1, offset) for offset in (0, 1)] == [True, False]
    assert not continues(origin, "another", 0, 99)
    assert not continues(None, "original", 0, 99)
