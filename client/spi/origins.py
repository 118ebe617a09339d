"""The role of a cluster, the ancestry of a topic, and up to where stored positions are valid in it."""

from ottla.protocol.ancestry import ALL, PATH_MAX, Ancestry, Descent, Position, Timeline, timeline_id
from ottla.protocol.mirrors import TopicOrigin, ancestry_of
from ottla.protocol.sites import NO_SITE, Site

from ..cluster.origins import (
    check_is_final,
    describe_origin,
    fetch_ancestry,
    is_being_copied,
    is_being_undeleted,
    origin_of,
)
from ..consume.offsets import epoch_ends

__all__ = [
    "ALL",
    "NO_SITE",
    "PATH_MAX",
    "Ancestry",
    "Descent",
    "Position",
    "Site",
    "Timeline",
    "TopicOrigin",
    "ancestry_of",
    "check_is_final",
    "describe_origin",
    "epoch_ends",
    "fetch_ancestry",
    "is_being_copied",
    "is_being_undeleted",
    "origin_of",
    "timeline_id",
]
