"""Connect Ottla with other systems: sources write what they read into topics, sinks write topics elsewhere.

See docs/guides/connect.md.
"""

from .connector import Sink, Source
from .model import Bad, Batch, CaughtUp, DestinationError, Position, Record, Waiting
from .secrets import Secret

__all__ = ["Bad", "Batch", "CaughtUp", "DestinationError", "Position", "Record", "Secret", "Sink", "Source", "Waiting"]
