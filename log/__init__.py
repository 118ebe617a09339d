"""The commit log on disk: record batches, segments, recovery, and the interface to the disk."""

import ottla.common  # noqa: F401 - it chooses between the compiled and the interpreted form of this package
