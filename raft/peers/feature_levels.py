"""The range of feature levels that a release supports, which nodes exchange.

A cluster's feature level is what all its members understand. A release supports its own level and that of the release
before it, so that a rolling upgrade can start there. From a lower level, broker/server/legacy.py upgrades a cluster.
"""

from typing import NamedTuple

FULL_STOP = "Stop all nodes, install the new release on each, and start them."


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
                f"its release knows levels {self}, but the cluster is at level {cluster}, from which no rolling "
                f"upgrade to it is possible. {FULL_STOP.removesuffix('.')}"
            )
        return None


FIRST = SupportedLevels()
"""The levels of the first release, which does not send them."""
KNOWN = SupportedLevels(6, 7)
"""The levels of this release."""
