"""The SDK's metrics have the latency of commits. The tests move the client's clock while it waits for a response."""

import math
import time
from contextlib import ExitStack, contextmanager

import pytest

from ottla.client.client import connect
from ottla.client.cluster.connection import Connection
from ottla.client.metrics import SAMPLES_MAX, Latencies
from ottla.protocol.committed_offsets import OffsetCommitRequest
from ottla.protocol.transactions import EndTransactionRequest

DELAYS_S = {OffsetCommitRequest: 1, EndTransactionRequest: 2}


@contextmanager
def controlled_time(client):
    """Stop the client's clock, except that the first request of each type in DELAYS_S takes its time."""
    now_s, delays_s, request = [float(math.ceil(time.monotonic()))], dict(DELAYS_S), Connection.request

    def slow(self, message, *arguments, **options):
        now_s[0] += delays_s.pop(type(message), 0)
        return request(self, message, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "request", slow)
        patch.setattr(client.cluster.clock, "monotonic", lambda: now_s[0])
        yield


def latencies(metrics):
    return metrics.commit_latency_ms_p50, metrics.commit_latency_ms_p99


async def test_commits_of_offsets_and_of_transactions(ottla_cluster):
    async with connect(ottla_cluster) as client:
        await client.admin.create_topic("t", partitions=1)
        async with client.producer() as producer:
            for _ in range(3):
                await producer.send("t", b"x")
        async with client.consumer("t", group="g", start="earliest", auto_commit=False) as consumer:
            await anext(consumer)
            assert latencies(consumer.metrics()) == (None, None)
            for offset in (0, 1):
                with controlled_time(client):
                    await consumer.commit({("t", 0): offset})
            assert latencies(consumer.metrics()) == (1000, 1000)
            async with client.transaction("id"):
                pass
            assert client.metrics().transaction_commit_latency_ms_p50 is None
            with ExitStack() as until_committed:
                async with client.transaction("id", consumer=consumer):
                    await anext(consumer)
                    until_committed.enter_context(controlled_time(client))
            assert client.metrics().transaction_commit_latency_ms_p50 == 3000
            assert latencies(consumer.metrics()) == (1000, 3000)


def test_only_the_newest_latencies_count():
    kept = Latencies()
    kept.extend([9.0] * SAMPLES_MAX + [number / 1000 for number in range(SAMPLES_MAX)])
    assert (kept.percentile_ms(50), kept.percentile_ms(99)) == (500, 990)
