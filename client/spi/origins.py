"""The role of a cluster, the origin of a restored or promoted topic, and whether stored offsets are valid in it."""

from ottla.protocol.mirrors import TopicOrigin
from ottla.protocol.sites import NO_SITE, Site

from ..cluster.origins import continues, final_origin, is_being_copied, is_being_undeleted, origin_of

__all__ = [
    "NO_SITE",
    "Site",
    "TopicOrigin",
    "continues",
    "final_origin",
    "is_being_copied",
    "is_being_undeleted",
    "origin_of",
]
