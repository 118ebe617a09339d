"""Reports nodes that run, but cannot be reached at the address that they advertise.

At first, a node that has just failed looks the same. So clients only log this, and retry as they do in a failover.
"""

import logging

from ottla.common.clock import Clock
from ottla.common.reasons import Reason
from ottla.protocol.addresses import Address
from ottla.protocol.metadata import BrokerEndpoint, MetadataResponse

from ..errors import OttlaError

log = logging.getLogger("ottla.client.reachability")

CODE = "OTTLA-ADDRESS-UNREACHABLE"
REMEDY = (
    "Clients must reach every node at its advertised address. From another network, such as the host of containers, "
    "set http.external.listen and http.external.advertise on each node, and connect to that port."
)
REMEDY_IF_REACHED_BEFORE = (
    "It was reached before. Unless the node is restarting, check the network and its name in DNS."
)
FENCING_S = 6.0
"""With the default timeouts, a node that has failed is fenced within this time, even if it was the controller."""


def describe_unreachable(broker: BrokerEndpoint, problem: str) -> str:
    """Return the message that a node's address cannot be reached. ``problem`` is the error of the connection."""
    address = Address(broker.host, broker.port)
    reason = problem.removeprefix(f"{address}: ").rstrip(".")
    return f"n{broker.broker_id} advertises {address}, which cannot be reached from here: {reason}."


class Reachability:
    """Logs the addresses that a client cannot reach, each only once per outage."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._answered_s = 0.0
        self._reached: set[Address] = set()
        self._failing_since_s: dict[Address, float] = {}
        self._logged: set[Address] = set()

    def cluster_answered(self) -> None:
        """Note that some node has responded, so this is no outage of the whole cluster."""
        self._answered_s = self._clock.monotonic()

    def reached(self, address: Address) -> None:
        self._reached.add(address)
        self._failing_since_s.pop(address, None)
        self._logged.discard(address)

    def failed(self, broker: BrokerEndpoint, error: OttlaError, metadata: MetadataResponse) -> None:
        """Record a failed connection attempt, and warn once if the node seems alive but its address is unreachable."""
        address = Address(broker.host, broker.port)
        if broker.fenced or metadata.quorum_leader is None:
            self._failing_since_s.pop(address, None)
            return
        since_s = self._failing_since_s.setdefault(address, self._clock.monotonic())
        is_wrong = address not in self._reached and (
            metadata.node_id == broker.broker_id or error.reason is Reason.NO_SUCH_HOST
        )
        if address not in self._logged and (is_wrong or self._answered_s - since_s >= FENCING_S):
            self._logged.add(address)
            remedy = REMEDY_IF_REACHED_BEFORE if address in self._reached else REMEDY
            log.warning("%s: %s %s", CODE, describe_unreachable(broker, str(error)), remedy)
