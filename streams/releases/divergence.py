"""Decides whether the committed offsets of an application and its internal topics come from the same history.

A commit is copied with the topic whose offset it has. Its store positions name the timeline of that topic and the id of
each internal topic. The rule is: a copy since then that may have lost records must have copied both, at one cut.

A second restore from the same backup brings back a commit that knows nothing of the work since the first one. So the
worker registry has the timelines with which each internal topic was last started.
"""

from collections.abc import Collection, Iterable, Mapping

from ottla.client.spi.origins import Ancestry, Timeline

from .positions import StorePosition, digest


def timeline_digest(timeline: Timeline) -> str:
    """Return how a position names a timeline. The promotion of a mirror does not change that."""
    return digest(timeline.id.partition(".")[0])


def divergence(
    position: StorePosition, source: str, topic: str, ancestries: Mapping[str, Ancestry], started: Mapping[str, str]
) -> str:
    """Return why the internal ``topic`` may not match a position that is committed in ``source``, or else "".

    ``started`` has the digests of the timelines at the last start, as far as they are known.
    """
    of_source, of_topic = ancestries[source], ancestries[topic]
    is_after_reset = not position.topic_id and not position.offset and len(of_topic.timelines) == 1
    if is_after_reset and started.get(source) in (None, timeline_digest(of_source.current)):
        return ""  # the topic was created for this copy of the source
    later = _since_in_topic(position, of_topic)
    if later is None and len(of_topic.timelines) > 1:
        return f"{topic} is a copy of another topic than the one with which the offsets in {source} were committed"
    if _has_own_loss(later or (), of_source.timelines):
        return f"{topic} was restored or promoted without {source}"
    since_start = _after(of_topic, started.get(topic, ""))
    has_moved_on = since_start is not None and source in started and _after(of_source, started[source]) is None
    if _has_own_loss(
        _since_in_source(position, of_source), (since_start or ()) if has_moved_on else of_topic.timelines
    ):
        return f"{source} was restored or promoted without {topic}"
    return ""


def _has_own_loss(timelines: Iterable[Timeline], others: Iterable[Timeline]) -> bool:
    shared = {each.cut_ms for each in others}
    return any(not (each.is_lossless or each.kind == "mirror" or each.cut_ms in shared) for each in timelines)


def _after(ancestry: Ancestry, timeline: str) -> Collection[Timeline] | None:
    """Return the timelines that have followed the one with this digest, or None if it is not an ancestor."""
    known = {timeline_digest(each): each.id for each in ancestry.timelines}
    return ancestry.after(known.get(timeline, ""))


def _since_in_source(position: StorePosition, ancestry: Ancestry) -> Collection[Timeline]:
    """Return the timelines that the topic of a commit has begun since."""
    if (later := _after(ancestry, position.timeline)) is not None:
        return later
    # The position is from 0.5.0, or the topic has forgotten its timeline.
    return [each for each in ancestry.timelines[1:] if each.cut_ms >= position.written_ms]


def _since_in_topic(position: StorePosition, ancestry: Ancestry) -> Collection[Timeline] | None:
    """Return the timelines that an internal topic has begun since a commit, or None if it is not the commit's topic."""
    if not position.topic_id and position.offset:  # from an offset that had no positions
        return ()
    known = {digest(each.topic_id): each.id for each in ancestry.timelines}
    if (later := ancestry.after(known.get(position.topic_id, ""))) is not None:
        return later
    # After a reset, a position has no topic yet. And a first timeline that is itself a copy has unknown ancestors.
    may_be_related = not position.topic_id or ancestry.timelines[0].id != ancestry.timelines[0].topic_id
    return ancestry.timelines[1:] if may_be_related and ancestry.current.kind != "undelete" else None
