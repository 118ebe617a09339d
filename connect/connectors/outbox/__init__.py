"""The relay of the transactional outbox. For PostgreSQL it needs the extra ``postgres``."""

from .source import OutboxSource

__all__ = ["OutboxSource"]
