"""The first poll of a consumer that has not started keeps its timeout."""

import pytest

from ottla.client import OttlaError, testing
from tests.client.both_apis import both_apis, connect_with
from tests.client.consumers import SECONDS_MAX

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with testing.cluster(num_partitions=1) as running:
        yield running


@both_apis
@pytest.mark.parametrize("in_group", [False, True])
async def test_the_start_continues_between_polls(servers, api, in_group):
    topic = f"t-{api}-{in_group}"
    async with connect_with(api, servers.servers) as client:
        async with client.producer() as producer:
            await producer.send(topic, b"v")
        consumer, abandoned = (client.consumer(topic, group=topic if in_group else None) for _ in range(2))
        servers.pause(1)
        try:
            assert await consumer.poll(0.01) is None
            assert await abandoned.poll(0) is None
            await abandoned.close()
        finally:
            servers.resume(1)
        assert (await consumer.poll(SECONDS_MAX)).value == b"v"
        await consumer.close()
        with pytest.raises(OttlaError, match="closed"):
            await abandoned.poll(0)
