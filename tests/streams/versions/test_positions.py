"""Store positions survive their encoding, and tell a store from a deleted one of its name."""

import pytest

from ottla.common.streams_topics import POSITIONS_CHARS_MAX
from ottla.streams.versions.positions import InputPositions, StoreIdentity, StorePosition, digest, positions_at

COMMIT = (7, 'ottla.streams 1 7 50 99 3 20 {"a":{"topic_id":"1"},"b":{"topic_id":"2","offset":4,"missed":[[0,2]]}}')


def test_the_stored_form():
    found = positions_at(COMMIT, {})
    assert found == (7, {"a": StorePosition("1", 7, (), 99), "b": StorePosition("2", 4, ((0, 2),))}, 50, False, (3, 20))
    assert found.commit(99) == COMMIT


@pytest.mark.parametrize(
    ("commit", "identity", "offset"),
    [
        (COMMIT, StoreIdentity("1", is_newer=True), 7),
        (COMMIT, StoreIdentity("created again"), 0),
        (COMMIT, StoreIdentity("restored", has_ancestors=True), 7),
        (COMMIT, StoreIdentity(None), 0),
        ((9, COMMIT[1]), StoreIdentity("1"), 7),
        ((9, ""), StoreIdentity("1"), 9),
        ((9, ""), StoreIdentity("1", is_newer=True), 0),
    ],
)
def test_the_offset_of_a_store(commit, identity, offset):
    assert positions_at(commit, {"a": identity}).stores["a"].offset == offset


def test_years_of_releases_fit_into_the_metadata():
    removed = {f"old-{n}": StorePosition(digest(str(n)), n, ((0, n),), n) for n in range(150)}
    current = {f"hourly-totals-{n}": StorePosition(digest(str(-n)), 1000) for n in range(250)}
    commit = InputPositions(1000, removed | current).commit(0)
    assert len(commit[1]) <= POSITIONS_CHARS_MAX
    assert positions_at(commit, {}).stores.keys() >= {*current, "old-149"}
    position = StorePosition()
    for offset in range(0, 100, 2):
        position = StorePosition(offset=offset, missed=position.missed).skipped_to(offset + 1)
    assert (len(position.missed), position.missed[0], position.missed[-1]) == (8, (0, 85), (98, 99))
