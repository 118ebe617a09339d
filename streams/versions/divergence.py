"""Decides whether the committed offsets of an application and its internal topics have the same ancestry.

A commit is restored or mirrored with the topic whose offset it has. Its store positions name the timeline of that topic
and the id of each internal topic. The rule is: a restore or promotion since then that may have lost records must have
included both topics, at one cut.

A second restore from the same backup brings back a commit that knows nothing of the work since the first one. So until
a worker has started with the restored input, the internal topic must also have no record from after that cut.
"""

from collections.abc import Collection, Iterable, Mapping

from ottla.client.spi.origins import Ancestry, Timeline

from .positions import StorePosition, digest


def timeline_digest(timeline: Timeline) -> str:
    """Return how a position names a timeline. The promotion of a mirror does not change that."""
    return digest(timeline.id.partition(".")[0])


def divergence(position: StorePosition, source: str, topic: str, ancestries: Mapping[str, Ancestry]) -> str:
    """Return why the internal ``topic`` may not match a position that is committed in ``source``, or else ""."""
    of_source, of_topic = ancestries[source], ancestries[topic]
    if _is_after_reset(position, of_topic):
        return ""
    later = _since_in_topic(position, of_topic)
    if later is None and len(of_topic.timelines) > 1:
        return f"{topic} descends from another topic than the one with which the offsets in {source} were committed"
    if _has_own_loss(later or (), of_source.timelines):
        return restored_alone(topic, source)
    if _has_own_loss(_since_in_source(position, of_source), of_topic.timelines):
        return restored_alone(source, topic)
    return ""


def restored_alone(topic: str, other: str) -> str:
    """Return the cause of a refusal."""
    return f"{topic} was restored or promoted without {other}"


def unused_since(position: StorePosition, of_source: Ancestry, of_topic: Ancestry, started: str) -> Timeline | None:
    """Return the timeline of an internal topic from which on it must have no records to match a position, if any.

    ``started`` is the digest of the source's timeline at the last start, or "" if the worker registry lacks it.
    """
    unchecked = _after(of_source, started)
    later = (each for each in _since_in_source(position, of_source) if unchecked is None or each in unchecked)
    if not (cuts := {each.cut_ms for each in later if _may_lose(each)}):
        return None
    if _is_after_reset(position, of_topic):
        return of_topic.current
    return next((each for each in of_topic.timelines if each.cut_ms in cuts), None)


def _is_after_reset(position: StorePosition, of_topic: Ancestry) -> bool:
    """Whether the internal topic was created after the commit."""
    return not position.topic_id and not position.offset and len(of_topic.timelines) == 1


def _may_lose(timeline: Timeline) -> bool:
    return not timeline.is_lossless and timeline.kind != "mirror"


def _has_own_loss(timelines: Iterable[Timeline], others: Iterable[Timeline]) -> bool:
    shared = {each.cut_ms for each in others}
    return any(_may_lose(each) and each.cut_ms not in shared for each in timelines)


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
    # After a reset, a position has no topic yet. And a first timeline that was itself restored has unknown ancestors.
    may_be_related = not position.topic_id or ancestry.timelines[0].id != ancestry.timelines[0].topic_id
    return ancestry.timelines[1:] if may_be_related and ancestry.current.kind != "undelete" else None
