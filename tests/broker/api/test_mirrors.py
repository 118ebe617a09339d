"""A mirrored topic on a real node with permissions and quotas, as each kind of client sees it."""

import pytest

from ottla.client import connect
from ottla.client.testing import LocalCluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import MIRROR_WRITER, MirrorAppendRequest, MirroredAppend, MirroredLog
from tests.simulation.mirrored import batch

from ..kafka.both_paths import produce
from ..kafka.secured_node import connected, servers

pytestmark = pytest.mark.slow

__all__ = ["servers"]


async def test_only_the_mirror_writes_and_the_others_learn_its_name(servers: LocalCluster) -> None:
    async with connect(servers, user="admin", password="secret") as admin:
        topic = await admin.admin.create_topic("copy", partitions=1, config={MIRROR_WRITER: "dr"})
        await admin.admin.grant("a", "cluster-action", "cluster")
        await admin.admin.set_quota({"producer_byte_rate": 1 << 30}, user="a")
    data = batch(40, b"tea")
    request = MirrorAppendRequest("dr", 30_000, (MirroredAppend(topic.topic_id, 0, 0, 40, len(data)),))
    responses = []
    for user in ("nobody", "a"):
        async with connect(servers, user=user, password="secret") as client:
            connection = await client.cluster.connection(topic.partitions[0].leader, "fetch")
            responses.append((await connection.request(request, [data], timeout_s=60)).message)
    assert responses[0].error is ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    assert responses[1].logs == (MirroredLog(ErrorCode.NONE, "", 40, 41),)

    with connected(servers, "admin") as raw:
        (refused,) = raw.ask(produce("copy", batch(0, b"mine"))).responses[0].partition_responses
    assert refused.error_code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert "the mirror dr " in refused.error_message
