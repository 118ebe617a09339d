"""Simulated nodes start on the data of an old release, and lose power at each step of the upgrade. Nothing is lost."""

import json
import tarfile
from functools import cache
from pathlib import Path, PurePosixPath

import pytest

from ottla.raft.consensus.snapshot import decode_snapshot
from ottla.raft.metadata.image_codec import decode_image
from ottla.raft.metadata.legacy import is_outdated
from ottla.raft.peers.feature_levels import KNOWN
from tests.helpers.examples import NIGHTLY
from tests.released.releases import HERE, LEVELS
from tests.simulation.crashing_storage import CrashingStorage
from tests.simulation.patches import EPOCH_S
from tests.simulation.signals import as_client, image_of
from tests.simulation.world import SimulatedCluster, simulate

FIRST_PORT = 27_480
COMMIT = "6aea680"
"""Its level is the lowest, so its upgrade has the most steps."""
STEPS = 60
"""At least the changes of one disk from the start of a node to the end of the upgrade."""


def load(cluster: SimulatedCluster, stopped: str) -> None:
    """Put the stored data on the nodes' disks, and give the nodes the addresses and the date that it has."""
    with tarfile.open(HERE / COMMIT / f"{stopped}.tgz") as stored:
        cluster.loop.passed_s = max(entry.mtime for entry in stored) + 60 - EPOCH_S
        for number, member in enumerate(cluster.members.values()):
            member.address = f"127.0.0.1:{FIRST_PORT + number}"
            cluster.loop.network.hosts["127.0.0.1", FIRST_PORT + number] = member.host
            for entry in stored:
                parts = PurePosixPath(entry.name).parts
                if parts[:2] == ("g", f"n{number + 1}"):
                    content = stored.extractfile(entry).read() if entry.isfile() else None
                    _put(member.storage, Path("/", member.host, *parts[2:]), content)
    for member in cluster.members.values():
        member.settings["join"] = ",".join(cluster.servers)


def _put(storage: CrashingStorage, path: Path, content: bytes | None) -> None:
    if content is None:
        storage.mkdir(path)
    else:
        file = storage.open(path, create=True)
        file.append(content)
        file.sync()
        file.close()
    storage.sync_directory(path.parent)


def is_upgraded(cluster: SimulatedCluster, host: str) -> bool:
    node = cluster.members[host].node
    return node is not None and node.components is not None and not is_outdated(image_of(cluster, host))


async def contents(cluster: SimulatedCluster, stopped: str) -> dict:
    """Check the end of the upgrade, and return the records, configs and offsets that a client finds."""
    written = json.loads((HERE / COMMIT / f"{stopped}.json").read_text())
    await cluster.until(cluster.in_sync, "in sync", 120)
    name = f"metadata-at-level-{LEVELS[COMMIT]}.snapshot"
    cluster_id = image_of(cluster, "b1").cluster_id
    saved = [(m.storage, Path("/", m.host, name)) for m in cluster.members.values()]
    images = [
        decode_image(decode_snapshot(disk.read_bytes(path), cluster_id).state)
        for disk, path in saved
        if disk.exists(path)
    ]
    assert images, "no node has saved the metadata"
    assert all((it.feature_level, set(it.topics)) == (LEVELS[COMMIT], set(written["config"])) for it in images)
    for host in cluster.hosts:
        assert (image_of(cluster, host).feature_level, image_of(cluster, host).open_level) == (KNOWN.newest,) * 2
    assert cluster.violations == []

    async def read(client):
        found = {}
        for topic, (count, _) in written["topics"].items():
            async with client.consumer(topic, start="earliest") as consumer:
                records = [(r.partition, r.offset, r.key, r.value) async for r in consumer.read_to_end()]
            assert len(records) == count, topic
            found[topic] = sorted(records, key=lambda r: r[:2]), image_of(cluster, "b1").topics[topic].configs
        for group, offsets in written["groups"].items():
            described = await client.admin.describe_group(group)
            assert sorted([it.topic, it.partition, it.committed] for it in described.partitions) == offsets
        return found

    return await as_client(cluster, read)


def run(seed, story):
    outcome = simulate(seed, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return outcome.result


@cache
def undisturbed(stopped: str) -> dict:
    async def story(cluster):
        load(cluster, stopped)
        before = {member.host: member.storage.changes for member in cluster.members.values()}
        cluster.start_all()
        for host, member in cluster.members.items():
            await cluster.until(lambda host=host: is_upgraded(cluster, host), "upgraded", 60)
            assert member.storage.changes - before[host] <= STEPS
        return await contents(cluster, stopped)

    return run(0, story)


@pytest.mark.parametrize("step", range(1, STEPS + 1, 1 if NIGHTLY else 7))
@pytest.mark.parametrize("victims", ["one", "all"])
def test_a_power_cut_at_any_step_loses_nothing(victims: str, step: int) -> None:
    stopped = "clean" if step % 2 else "killed"

    async def story(cluster):
        load(cluster, stopped)
        cluster.start_all()
        hosts = cluster.hosts if victims == "all" else [cluster.hosts[step % 3]]
        for host in hosts:  # the quorum's leader has more to write, so it is the first to reach a late step
            cluster.cut_power_at(host, step)
        await cluster.until(lambda: len(cluster.running()) < len(cluster.hosts), "a power cut", 60)
        for host in hosts:
            cluster.power_loss(host)
        cluster.mend()
        return await contents(cluster, stopped)

    assert run(step, story) == undisturbed(stopped)


def test_no_client_is_served_before_the_level_is_raised_and_a_majority_suffices() -> None:
    async def story(cluster):
        load(cluster, "clean")
        for host in ("b1", "b2"):
            cluster.start(host)
        for host in ("b1", "b2"):
            await cluster.until(lambda host=host: cluster.members[host].ready, "ready", 120)
            image = image_of(cluster, host)
            assert image.open_level == KNOWN.newest
        cluster.start("b3")
        return await contents(cluster, "clean")

    assert run(1, story) == undisturbed("clean")
