"""Creates the metrics of the groups that a node coordinates."""

from collections.abc import Mapping, Sequence

from ottla.broker.errors import ApiError
from ottla.log.model import BrokerId
from ottla.protocol.offsets import ListOffsetsRequest, ListOffsetsResponse, OffsetResult

from ..api.groups import GroupsApi
from ..api.list_offsets import list_offsets
from ..group.coordinator import GroupCoordinator
from ..http.group_lag import GroupLagSample, figures_of
from ..http.group_metrics import GROUPS_MAX, OFFSETS_MAX, GroupMetrics
from ..http.sdk_doors import SdkHandlers
from ..replication.replica_manager import ReplicaManager

ASK_TIMEOUT_S = 3.0


def make_group_metrics(
    manager: ReplicaManager, groups: GroupsApi, coordinator: GroupCoordinator, sdk: SdkHandlers
) -> GroupMetrics:
    """Create the metrics. The SDK is only loaded if another node leads a partition that a group reads."""

    async def ask(leader: BrokerId, request: ListOffsetsRequest) -> Sequence[OffsetResult]:
        if leader == manager.local:
            return (await list_offsets(manager, request)).partitions
        response = await sdk.ask(leader, request, ASK_TIMEOUT_S)
        return response.partitions if isinstance(response, ListOffsetsResponse) else ()

    async def measure() -> Mapping[str, GroupLagSample] | None:
        try:
            found = await groups.progress(GROUPS_MAX, OFFSETS_MAX)
        except ApiError:  # another node may be the coordinator
            return None
        return await figures_of(found, manager.image, ask)

    return GroupMetrics(measure, coordinator.coordinates, manager.clock)
