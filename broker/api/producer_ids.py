"""Assigns producer ids that no other node assigns, in this cluster, or in its clones and standby clusters.

A partition drops a batch as a duplicate if it knows its producer id and sequence. Producers keep their ids through a
failover, a restore or a rollback, so the cluster that they then reach must not give those ids to others. Kafka counts
ids in the metadata (KIP-730), but a clone shares its cluster's counter, and a restored cluster begins at 0 again.

So each run of a node counts from a random id. docs/internals/decisions/0018-expired-producer-ids.md has the odds.
"""

from ottla.common.randomness import RandomSource
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.produce import InitProducerIdResponse

FIRST_IDS = range(2**48, 2**53 - 2**48)
"""Where a run may begin. Earlier releases have counted from 0, and JavaScript's numbers are exact below 2**53."""


class ProducerIds:
    """The producer ids of one run of a node."""

    def __init__(self, rng: RandomSource) -> None:
        self._last = FIRST_IDS[int.from_bytes(rng.token_bytes(16)) % len(FIRST_IDS)]

    def new(self) -> ProducerId:
        """Return an unused id."""
        self._last += 1
        return ProducerId(self._last)

    def init_producer_id(self) -> InitProducerIdResponse:
        """Handle InitProducerId for a producer without a transactional id."""
        return InitProducerIdResponse(self.new(), ProducerEpoch(0))
