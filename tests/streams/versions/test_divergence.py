"""Which copies of an input and of a changelog belong together."""

import pytest

from ottla.protocol.ancestry import Ancestry, Timeline
from ottla.streams.versions.divergence import divergence, timeline_digest, unused_since
from ottla.streams.versions.positions import StorePosition, digest

POSITION = StorePosition(digest("log"), 5, written_ms=50, timeline=timeline_digest(Timeline("in")))
OF_0_5 = StorePosition(digest("log"), 5, written_ms=50)
IN_MIRROR = StorePosition(digest("log"), 5, written_ms=50, timeline=timeline_digest(Timeline("new/1", "mirror")))


def copy(parent, cut_ms=None, kind="restore", *, is_lossless=False):
    later = [] if cut_ms is None else [Timeline("new/1.stamp", kind, cut_ms=cut_ms, is_lossless=is_lossless)]
    return Ancestry((Timeline(parent), *later))


@pytest.mark.parametrize(
    ("position", "source", "changelog", "cause"),
    [
        (POSITION, copy("in"), copy("log"), ""),
        (POSITION, copy("in", 60), copy("log", 60), ""),
        (POSITION, copy("in", 60, "undelete", is_lossless=True), copy("log"), ""),
        (POSITION, copy("in", 40), copy("log"), "in was restored"),  # whatever the clocks say
        (POSITION, copy("in", 60), copy("rebuilt"), "in was restored"),
        (POSITION, copy("in", 60), copy("log", 70), "log was restored"),
        (POSITION, copy("in"), copy("older", 60), "log descends from another"),
        (POSITION, copy("in", 60), copy("older", 60), "log descends from another"),
        (POSITION, copy("forgetful/1", 60, "copy"), copy("forgetful/1", 60, "copy"), ""),
        (POSITION, copy("in"), copy("forgetful/1", 60, "copy"), "log was restored"),
        (IN_MIRROR, copy("in", 60, "promotion"), copy("log"), ""),
        (OF_0_5, copy("in", 40), copy("log"), ""),
        (OF_0_5, copy("in", 60), copy("log"), "in was restored"),
        (StorePosition("", 0), copy("in"), copy("log"), ""),  # after a reset
        (
            StorePosition("", 0),
            copy("in"),
            copy("log", 60, "undelete", is_lossless=True),
            "log descends from another",
        ),
    ],
)
def test_a_copy_that_may_have_lost_records_must_have_both_topics(position, source, changelog, cause):
    found = divergence(position, "in", "log", {"in": source, "log": changelog})
    assert found.startswith(cause) if cause else not found


def restored(*ids):
    """Return the ancestry of a topic whose first copy is from one backup, and whose later ones are from switches."""
    switches = (Timeline(each, "switch", cut_ms=70, is_lossless=True) for each in ids[2:])
    return Ancestry((Timeline(ids[0]), Timeline(ids[1], "restore", cut_ms=60), *switches))


@pytest.mark.parametrize(
    ("position", "source", "changelog", "started", "since"),
    [
        (POSITION, copy("in"), copy("log"), None, None),
        (POSITION, restored("in", "a/1"), restored("log", "x/1"), "a/1", None),
        (POSITION, restored("in", "a/1"), restored("log", "x/1"), None, "x/1"),
        (POSITION, restored("in", "a/1"), restored("log", "x/1"), "in", "x/1"),
        (POSITION, restored("in", "b/1"), restored("log", "x/1"), "a/1", "x/1"),
        (POSITION, restored("in", "b/1"), restored("log", "x/1", "y/2"), "a/1", "x/1"),
        (POSITION, restored("in", "a/1", "b/2"), restored("log", "x/1", "y/2"), "a/1", None),
        (POSITION, restored("in", "a/1.real"), restored("log", "x/1.real"), "a/1.drill", None),
        (StorePosition("", 0), restored("in", "a/1"), copy("log"), None, "log"),
        (StorePosition("", 0), restored("in", "a/1"), copy("log"), "a/1", None),
        (StorePosition("", 0), restored("in", "a/1"), copy("log"), "in", "log"),
    ],
)
def test_a_changelog_must_be_unused_until_a_start_with_the_restored_input(position, source, changelog, started, since):
    assert not divergence(position, "in", "log", {"in": source, "log": changelog})
    found = unused_since(position, source, changelog, timeline_digest(Timeline(started)) if started else "")
    assert (found and found.id) == since
