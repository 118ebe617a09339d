"""The commit log on disk: record batches, segments, recovery, and the interfaces to disk, clock and randomness."""

from . import compiled as compiled  # installs the import hook before any module of the data path is imported
