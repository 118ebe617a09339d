"""Creates a consumer's membership for its group protocol. This module is imported on first use."""

from ..cluster.coordinator import GroupCoordinatorClient
from ..consume.options import ConsumerOptions
from ..consume.subscribed import Subscribed
from .classic_membership import ClassicMembership, ClassicSubscription
from .consumer_member import Subscription
from .consumer_membership import ConsumerMembership
from .membership import Membership, RebalanceListener
from .options import GroupOptions

CLIENT_ID = "ottla-python"


def create_membership(
    group: str,
    subscribed: Subscribed,
    options: ConsumerOptions,
    group_options: GroupOptions,
    coordinator: GroupCoordinatorClient,
    reader: RebalanceListener,
) -> Membership:
    """Create a consumer's group membership, for the consumer or the classic protocol as ``group_options`` says."""
    rebalance_timeout_ms = int(group_options.max_poll_interval_s * 1000)
    if group_options.protocol == "consumer":
        about = Subscription(
            group=group,
            topics=subscribed.topics,
            pattern=subscribed.pattern,
            rebalance_timeout_ms=rebalance_timeout_ms,
            instance_id=group_options.instance_id,
            rack=options.rack or coordinator.cluster.rack or None,
            assignor=group_options.assignor,
            client_id=CLIENT_ID,
        )
        return ConsumerMembership(coordinator, about, subscribed, reader)
    classic = ClassicSubscription(
        group=group,
        session_timeout_ms=int(group_options.session_timeout_s * 1000),
        rebalance_timeout_ms=rebalance_timeout_ms,
        assignors=group_options.chosen_assignors(),
        instance_id=group_options.instance_id,
        client_id=CLIENT_ID,
    )
    return ClassicMembership(coordinator, classic, subscribed, reader)
