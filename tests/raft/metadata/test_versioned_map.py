"""A VersionedMap behaves as a dictionary that is copied for each change, but costs only what changes."""

import pytest
from hypothesis import given, strategies as st

from ottla.raft.metadata.versioned_map import VERSIONS_KEPT, changed_keys, updated

pytestmark = pytest.mark.slow

KEYS = st.integers(0, 60)
CHANGES = st.dictionaries(KEYS, st.none() | st.builds(object), max_size=12)


@given(st.lists(st.tuples(CHANGES, st.integers(1, 3), st.booleans()), max_size=25))
def test_every_version_equals_a_copied_dictionary_and_knows_its_changes(steps):
    versions = [({}, {})]
    for changes, back, is_read in steps:
        before, expected = versions[-min(back, len(versions))]
        now = updated(before, changes)
        expected = {key: value for key, value in {**expected, **changes}.items() if value is not None}
        versions.append((now, expected))
        assert len(now) == len(expected)
        assert all((key in now, now.get(key)) == (key in expected, expected.get(key)) for key in range(61))
        if is_read:
            assert list(now.items()) == list(expected.items())
    last, last_expected = versions[-1]
    for version, expected in versions:
        differing = {key for key in range(61) if expected.get(key) is not last_expected.get(key)}
        assert sorted(changed_keys(version, last)) == sorted(differing)
        assert list(version.items()) == list(expected.items())


class CountedKey:
    hashes = 0

    def __hash__(self):
        CountedKey.hashes += 1
        return id(self)


def test_a_change_and_its_comparison_touch_no_other_key():
    keys = [CountedKey() for _ in range(10_000)]
    first = now = updated({}, dict.fromkeys(keys, 0))
    CountedKey.hashes = 0
    for number in range(VERSIONS_KEPT):
        now = updated(now, {keys[number]: number + 1})
    assert set(changed_keys(first, now)) == set(keys[:VERSIONS_KEPT])
    assert CountedKey.hashes < 20 * VERSIONS_KEPT
    assert now._layers[0] is first._layers[0], "the entries were copied"
