"""Connect Ottla with other systems: sources write what they read into topics, sinks write topics elsewhere.

See docs/guides/connect.md.
"""

from .checkpoints import Checkpoint, CheckpointUpdate, Strategy
from .connector import Sink, Source
from .errors import CheckpointConflict
from .model import Bad, Batch, CaughtUp, DestinationError, Position, Record, Waiting
from .secrets import Secret

__all__ = [
    "Bad",
    "Batch",
    "CaughtUp",
    "Checkpoint",
    "CheckpointConflict",
    "CheckpointUpdate",
    "DestinationError",
    "Position",
    "Record",
    "Secret",
    "Sink",
    "Source",
    "Strategy",
    "Waiting",
]
