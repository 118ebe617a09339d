"""The map of a pass of compaction: its memory, and that it never takes one key for another."""

from types import SimpleNamespace

from hypothesis import given, strategies as st

from ottla.broker.cleaning.log_cleaner import LogCleanerSettings
from ottla.log.cleaning.key_map import BYTES_PER_KEY, OFFSETS_MAX, KeyMap
from ottla.log.model import Offset
from tests.helpers.memory import peak_bytes


def test_what_a_key_costs() -> None:
    keys = KeyMap(5000 * BYTES_PER_KEY, Offset(0))

    def fill() -> None:
        assert all(keys.put(b"key-%030d" % number, Offset(10**12 + number)) for number in range(5000))
        assert len(keys) == 5000

    assert (keys.size_bytes + peak_bytes(fill)) / 5000 < 25


def test_the_default_buffer_takes_five_million_keys_but_a_small_log_needs_little() -> None:
    memory_bytes = LogCleanerSettings().dedupe_buffer_bytes
    assert KeyMap(memory_bytes, Offset(0)).keys_max > 5_000_000
    assert KeyMap(memory_bytes, Offset(0), records_max=100).size_bytes < 4096


def test_no_more_keys_than_fit() -> None:
    assert KeyMap(0, Offset(0)).put(b"a", Offset(1)), "the first record always fits: a pass must get on"
    keys = KeyMap(2 * BYTES_PER_KEY, Offset(0))
    assert [keys.put(key, Offset(at)) for at, key in enumerate((b"a", b"b", b"a", b"c"), 1)] == [True] * 3 + [False]
    assert (len(keys), keys.is_newest(b"a", Offset(3)), keys.is_newest(b"a", Offset(1))) == (2, True, False)
    assert keys.is_newest(b"c", Offset(0))


def test_a_pass_ends_where_its_offsets_would_not_fit() -> None:
    keys, first = KeyMap(1000, Offset(0)), 2**40
    assert keys.put(b"a", Offset(first))
    assert keys.put(b"a", Offset(first + OFFSETS_MAX - 1))
    assert not keys.is_newest(b"a", Offset(first))
    assert not keys.put(b"b", Offset(first + OFFSETS_MAX))


@given(st.lists(st.binary(max_size=1), max_size=40), st.integers(0, 40), st.integers(1, 20), st.binary(max_size=16))
def test_it_agrees_with_a_dict(log: list[bytes], start: int, keys_max: int, salt: bytes) -> None:
    keys, newest = KeyMap(keys_max * BYTES_PER_KEY, Offset(start), salt), {}
    for offset, key in list(enumerate(log))[start:]:
        if not keys.put(key, Offset(offset)):
            assert len(newest) == keys_max
            break
        newest[key] = offset
    for offset, key in enumerate(log):
        assert keys.is_newest(key, Offset(offset)) == (offset >= newest.get(key, -1))


def test_keys_whose_digests_agree_in_one_half_are_different() -> None:
    class Unhashed:
        def update(self, key: bytes) -> None:
            self.digest = lambda: key

    keys = KeyMap(1000, Offset(0))
    keys._hash = SimpleNamespace(copy=Unhashed)
    for offset, key in enumerate((bytes(16), bytes(15) + b"a", b"a" + bytes(15))):
        assert keys.put(key, Offset(offset))
    assert len(keys) == 3


def test_digests_depend_on_the_salt() -> None:
    first, second = (KeyMap(1000, Offset(0), salt)._find(b"a")[1:] for salt in (b"1", b"2"))
    assert first != second
