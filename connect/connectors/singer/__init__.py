"""Singer: taps as sources, and targets as sinks. Both are programs of their own."""

from .connectors import SingerTap, SingerTarget

__all__ = ["SingerTap", "SingerTarget"]
