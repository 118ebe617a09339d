"""The range of feature levels that a release supports, which nodes exchange.

A cluster's feature level is what all its members understand. This release supports every level from 1 on.
"""

from typing import NamedTuple


class SupportedLevels(NamedTuple):
    """The lowest and the highest feature level that a release knows."""

    oldest: int = 1
    newest: int = 1

    def __str__(self) -> str:
        return str(self.oldest) if self.oldest == self.newest else f"{self.oldest} to {self.newest}"

    def compatibility_error(self, cluster: int) -> str | None:
        """Return why this release cannot join a cluster at the feature level ``cluster``, with the remedy, or None."""
        if self.newest < cluster:
            return (
                f"its release knows only level {self}, but the cluster is at level {cluster}. "
                "Install the release of the other nodes there"
            )
        if self.oldest > cluster:
            return (
                f"its release knows levels {self}, but the cluster is at level {cluster}. Install the release that "
                f"knows levels {cluster} and {cluster + 1} on all nodes first, and type: ottla upgrade finalize"
            )
        return None


FIRST = SupportedLevels()
"""The levels of the first release, which does not send them."""
KNOWN = SupportedLevels(1, 7)
"""The levels of this release."""
