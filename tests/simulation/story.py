"""The story of one seed: a cluster forms, gets load and faults, is mended, and must have kept its promises."""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass

from .invariants import Invariants, check_equal_logs, check_producers
from .kafka_load.workload import SETTINGS, KafkaWorkload
from .nemesis import Nemesis
from .workload import Workload
from .world import Outcome, SimulatedCluster, simulate

CHECK_EVERY_S = 0.05
ACKNOWLEDGED_MIN = 50


class InvalidRun(Exception):
    """Too little happened in the run for a verdict."""


@dataclass(frozen=True)
class Summary:
    """Figures of a run that kept all promises."""

    acknowledged: int
    stored: int
    seen: int
    refused: int
    faults: int
    stall_s: float  # the longest any producer waited for an acknowledgement
    resumed_s: float  # from the last mending until every producer had an acknowledgement
    whole_s: float  # from there until every ISR was full
    topics: int
    kafka: dict[str, int]  # what the Kafka clients have done


def run_seed(seed: int, virtual_s: float = 30.0, only: Collection[str] = (), nodes: int | None = None) -> Outcome:
    """Run one seed. The outcome contains any error.

    In every third run the faults begin before the cluster has formed. Every fourth has five voters, so that a partition
    can lose records that the quorum keeps. Every fifth also has an observer. With ``nodes``, further ones join until
    there are so many. Every second has transactions.
    """
    founders = 5 if seed % 4 == 3 else 3
    return simulate(
        seed,
        lambda cluster: _story(cluster, virtual_s, only),
        brokers=founders,
        observers=int(seed % 5 == 4) if nodes is None else max(0, nodes - founders),
        settings=SETTINGS,
        kafka=True,
    )


async def _story(cluster: SimulatedCluster, virtual_s: float, only: Collection[str]) -> Summary:
    nemesis, workload, kafka = Nemesis(cluster, only), Workload(cluster, producers=2), KafkaWorkload(cluster)
    cluster.loop.every(CHECK_EVERY_S, Invariants(cluster).check)
    cluster.start_all()
    if cluster.seed % 3 == 2:
        await nemesis.run(cluster.loop.now + 8)
        cluster.mend()
    await cluster.until_ready()
    await workload.start()
    await kafka.start()
    await asyncio.sleep(1)
    await nemesis.run_for(virtual_s)
    cluster.mend()
    mended_at, before = cluster.loop.now, {n: len(acked) for n, acked in workload.report.acknowledged.items()}
    await cluster.until(lambda: workload.progressed(before), "acknowledging again", 10)
    resumed_s = cluster.loop.now - mended_at
    await cluster.until_whole("whole again")
    whole_s = cluster.loop.now - mended_at
    await asyncio.sleep(cluster.loop.backlog_s())  # the delays of slow disks and links outlast these faults
    kafka.history.is_healthy = True
    await asyncio.sleep(2)
    stored = await workload.finish()
    await kafka.finish()
    await cluster.until(cluster.in_sync, "whole at the end")
    await asyncio.sleep(1.5)  # a follower learns of the last high watermark with its next fetch
    check_equal_logs(cluster)
    check_producers(cluster)
    report = workload.report
    for refusal in report.errors:
        cluster.loop.trace.note("client", "REFUSED", refusal)
    summary = Summary(
        report.total,
        len(stored.records),
        len(workload.seen.records),
        len(report.errors),
        cluster.faults,
        round(report.longest_stall_s(), 1),
        round(resumed_s, 1),
        round(whole_s, 1),
        len(workload.made),
        dict(sorted(kafka.history.counts.items())),
    )
    if report.total < ACKNOWLEDGED_MIN or not kafka.history.counts["acknowledged"] or not cluster.faults:
        raise InvalidRun(str(summary))
    return summary
