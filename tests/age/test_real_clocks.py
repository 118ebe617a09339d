"""Real nodes under libfaketime: what the operator sees of a wrong clock, and certificates, which are not simulated."""

import asyncio
import os
import ssl
import urllib.request
from random import Random

import pytest

from ottla.client import connect
from tests.helpers.fake_clock import DAY_S, HOUR_S, FakeClock
from tests.helpers.polling import until
from tests.processes.harness import Cluster, ottla

from .aged_programs import FilesSource, site_in

pytestmark = pytest.mark.real_system


def give_clock(node, clock):
    node.environment = {k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")} | clock.environment


def get(url, context=None):
    with urllib.request.urlopen(url, timeout=60, context=context) as response:
        return response.read().decode()


async def test_status_doctor_and_metrics_name_a_wrong_clock(tmp_path, seed):
    rng, clock = Random(seed), FakeClock(tmp_path / "clock")
    cluster = Cluster(tmp_path, 3, "--set", "log.retention.check.interval.ms=200")
    give_clock(node := rng.choice(cluster.nodes), clock)
    skew_s, words = rng.choice([(-3 * HOUR_S, "3 hours behind"), (365 * DAY_S, "365 days ahead of")])
    async with cluster, connect(cluster.servers) as client, client.producer() as producer:
        await client.admin.create_topic("orders", 3)
        for partition in range(3):
            await producer.send("orders", b"x", partition=partition)
        clock.set(skew_s)
        await until(lambda: "clock.skewed" in node.log)
        for command in "status", "doctor":
            ran = await asyncio.to_thread(ottla, command, "--servers", ",".join(cluster.servers))
            assert f"The clock of n{node.number} is {words} the majority's" in " ".join(
                (ran.stdout + ran.stderr).split()
            )
        assert "ottla_clock_untrusted 1" in get(f"http://{node.address}/metrics")
        clock.set(0)
        await until(lambda: node.describe()["clock"] is None)
        assert not any("log.segments_deleted" in each.log for each in cluster)


@pytest.mark.nightly
async def test_a_node_has_a_valid_certificate_after_its_clock_is_corrected(tmp_path, seed):
    for name in "key", "password":
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_text(name * 12)
    cluster = Cluster(tmp_path, 1, "--secret-file", "key", "--admin-password-file", "password")
    give_clock(node := cluster.node(1), clock := FakeClock(tmp_path / "clock"))

    def is_served():
        try:
            return get(
                f"https://{node.address}/health/live", ssl.create_default_context(cafile=node.directory / "tls/ca.pem")
            )
        except OSError:
            return False

    async with cluster:
        await until(is_served)
        clock.set(Random(seed).choice([365, 3650, -730]) * DAY_S)
        await until(lambda: node.log.count("tls.ready") > 1)
        clock.set(0)
        await until(is_served)


@pytest.mark.parametrize("skew_s", [-365 * DAY_S, pytest.param(3 * HOUR_S, marks=pytest.mark.nightly)])
async def test_a_source_with_a_wrong_clock_stamps_by_the_cluster_time(tmp_path, skew_s, seed):
    async with site_in(tmp_path) as site:
        source, clock = FilesSource(site), FakeClock(tmp_path / "worker")
        site.node.environment |= clock.environment  # the node runs already
        # The topic refuses the timestamps of a wrong clock.
        await site.client.admin.create_topic(source.name, 1, config={"message.timestamp.before.max.ms": 3_600_000})
        await source.prepare()
        clock.set(Random(seed).choice([0, skew_s]))
        await source.start()
        await source.feed("a")
        await site.until(source.results)
        clock.set(skew_s)
        await site.until(lambda: "the cluster time is used" in site.logs())
        await source.feed("b")
        await site.until(source.results, accept=lambda found: "b" in found)
        clock.set(0)
        await source.feed("c")
        assert await site.until(source.results, accept=lambda found: "c" in found) == ["a", "b", "c"]
