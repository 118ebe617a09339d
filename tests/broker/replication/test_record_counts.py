"""The offsets that are no records, compared with a list of all offsets."""

import asyncio
from types import SimpleNamespace
from unittest.mock import patch

from hypothesis import given, strategies as st

from ottla.broker.replication import record_counts
from ottla.broker.replication.record_counts import RecordCounts

Batches = list[tuple[str, int]]


class Replica:
    """A leader whose batches have these kinds and numbers of offsets. A read returns two of them."""

    name = SimpleNamespace(topic="t")

    def __init__(self, batches: Batches) -> None:
        self.kinds, self.batches = list[str](), []
        for kind, count in batches:
            start = len(self.kinds)
            self.kinds += [kind] * count
            about = {"is_control": kind == "marker", "is_aborted": kind == "aborted"}
            self.batches.append(SimpleNamespace(base_offset=start, next_offset=len(self.kinds), **about))
        end = len(self.kinds)
        self.log = SimpleNamespace(
            **dict.fromkeys(("cuts", "empty_batches_end", "local_start_offset", "size_bytes"), 0),
            markers_end=max((offset + 1 for offset, kind in enumerate(self.kinds) if kind != "record"), default=0),
            log_end_offset=end,
            last_stable_offset=lambda offset: offset,
            read=lambda offset, _, limit: [it for it in self.batches if offset < it.next_offset <= limit][:2],
        )
        self.loader = SimpleNamespace(read=lambda call: asyncio.sleep(0, call()))


@given(
    st.lists(st.tuples(st.sampled_from(["record", "marker", "aborted"]), st.integers(1, 4)), min_size=1, max_size=20),
    st.lists(st.integers(0, 80), min_size=1, max_size=5),
)
def test_a_count_is_right_from_any_offset_or_unknown_beyond_the_limit(batches: Batches, starts: list[int]) -> None:
    async def check() -> None:
        replica, counts = Replica(batches), RecordCounts(lambda: SimpleNamespace(topics={}))
        for start in starts:
            expected = sum(kind != "record" for kind in replica.kinds[start:])
            found = await counts.count(replica, start, len(replica.kinds), asyncio.get_running_loop().time() + 600)
            assert found == expected or (found is None and replica.log.markers_end - start > 16)

    with patch.multiple(
        record_counts,
        OFFSETS_MAX=16,
        whole_batches_in=iter,
        aborted_batches=lambda _, read: {each.base_offset for each in read if each.is_aborted},
    ):
        asyncio.run(check())
