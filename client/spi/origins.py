"""The origin of a restored or promoted topic, and whether offsets stored for the original are valid in it."""

from ottla.protocol.mirrors import TopicOrigin

from ..origins import continues, final_origin, is_being_copied, is_being_undeleted, origin_of

__all__ = ["TopicOrigin", "continues", "final_origin", "is_being_copied", "is_being_undeleted", "origin_of"]
