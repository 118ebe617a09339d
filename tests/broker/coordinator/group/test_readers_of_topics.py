"""The index from a topic to the groups that have offsets in it."""

from random import Random

from ottla.broker.coordinator.group.offsets import OffsetMetadataManager
from ottla.broker.coordinator.group.records import ACTIVE, DORMANT, CommittedOffset, GroupRecord, OffsetCommitKey


def test_the_index_has_exactly_the_groups_with_an_active_or_inactive_offset() -> None:
    random, offsets, model = Random(1), OffsetMetadataManager(), set[tuple[str, str, int]]()
    for _ in range(500):
        key = random.choice("gh"), random.choice("tu"), random.randrange(2)
        state = random.choice([ACTIVE, DORMANT, None, None])
        value = None if state is None else CommittedOffset(1, None, "", 0, None, state=state)
        offsets.replay(GroupRecord(OffsetCommitKey(*key), value))
        (model.discard if value is None else model.add)(key)
        for topic in "tu":
            assert sorted(offsets.readers(topic)) == sorted({group for group, name, _ in model if name == topic})
