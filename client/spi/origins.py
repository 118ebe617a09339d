"""The origin of a restored or promoted topic, and the rule for the positions that were stored for it."""

from ottla.protocol.mirrors import TopicOrigin

from ..origins import continues, final_origin, origin_of

__all__ = ["TopicOrigin", "continues", "final_origin", "origin_of"]
