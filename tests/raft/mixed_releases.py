"""Random commands at level 1, many of which are refused. The digests must be those of the first release.

    python -m tests.raft.mixed_releases

This runs the commands of each seed with the first release's own code, from the project's history, and records its
digests in first_release_digests.txt. That is needed only if the commands here change.
"""

import hashlib
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from random import Random
from typing import Any

from ottla.raft.metadata import commands as kinds, legacy
from ottla.raft.metadata.commands import Command, ConfigChange, LongConfigChange, Requester, encode_command
from ottla.raft.metadata.image import MetadataImage, empty_image
from ottla.raft.metadata.state_machine import MetadataStateMachine

from .cluster import Boom

FIRST_RELEASE = "6aea680"
RECORDED = Path(__file__).with_name("first_release_digests.txt")
SEEDS = 200
COMMANDS = 200
DIGEST_EVERY = 20
CONFIGS = (
    ("min.insync.replicas", "2"),
    ("min.insync.replicas", "many"),
    ("retention.ms", "1000"),
    ("cleanup.policy", "compact"),
    ("no.such.config", "1"),
    ("quorum.voters", "3"),  # this one and the next are of level 2
    ("restore.backup", "x"),
)
REPLAY = """
import sys
from ottla.raft.image import empty_image
from ottla.raft.state_machine import MetadataStateMachine

for line in open(sys.argv[1]):
    machine = MetadataStateMachine(empty_image("c"))
    for index, command in enumerate(line.split(), 1):
        machine.apply(index, 1, bytes.fromhex(command))
        if index % int(sys.argv[2]) == 0:
            print(machine.image.digest().hex(), end=" ")
    print()
"""


def random_command(rng: Random, image: MetadataImage) -> Command:
    """Return a command that may fit the image or not."""
    broker: Any = rng.randint(1, 5)
    epoch: Any = image.brokers[broker].broker_epoch if broker in image.brokers and rng.random() < 0.9 else 0
    name = rng.choice("abc")
    topic: Any = name * 22
    number, count, (key, value) = rng.randrange(3), rng.randrange(5), rng.choice(CONFIGS)
    some: Any = tuple(rng.sample(range(1, 6), rng.randint(1, 3)))
    run: Any = (broker, f"run {image.index}", f"d{broker}", "h", 1, rng.choice((None, "r")), rng.random() < 0.3)
    state = image.partition(topic, number)
    epochs: Any = (0, 0) if state is None else (state.leader_epoch, state.partition_epoch)
    members = tuple((each, image.brokers[each].broker_epoch) for each in some if each in image.brokers)
    directory: Any = f"d{rng.randint(1, 9)}"
    bodies: list[Any] = [
        kinds.RegisterBroker(*run, previous_broker_epoch=epoch),
        *[kinds.UnfenceBroker(broker, epoch)] * 4,
        kinds.FenceBroker(broker, epoch),
        kinds.DrainBroker(broker, epoch),
        kinds.SetDrained(broker, count < 2),
        kinds.AssignNodeId(directory, broker),
        kinds.ReplicasOffline(broker, epoch, ((topic, number),)),
        legacy.CreateTopic1(name, topic, count, len(some), placement_seed=count),
        legacy.CreateTopic2(name, topic, count, len(some), configs={key: value}),
        legacy.CreatePartitions1(topic, count, number),
        kinds.DeleteTopic(topic),
        legacy.AlterConfigs1(rng.choice((topic, None)), "", (ConfigChange(key, "set", value),)),
        kinds.AlterPartition(topic, number, *epochs, members),
        kinds.AlterPartitionReassignments((kinds.Reassignment(topic, number, some),)),
        kinds.ElectLeaders((kinds.Election(topic, number),), unclean=count < 2),
        kinds.AllocateProducerIds(count),
        rng.choice(  # the first release does not know these
            (
                kinds.RetireNode(broker),
                kinds.RegisterBroker4(*run, machine="m"),
                legacy.AlterConfigs2(None, "", (LongConfigChange(key, "set", value),)),
            )
        ),
    ]
    body = bodies[0] if len(image.brokers) < 3 else rng.choice(bodies)
    requester = Requester(broker, epoch, image.index // 3) if epoch and rng.random() < 0.7 else None
    return Command(0, requester, body, f"change {image.index // 3}" if rng.random() < 0.2 else None)


def _history(seed: int) -> Iterator[tuple[bytes, MetadataImage]]:
    """Yield each command of a seed, and this release's image after it."""
    rng, machine = Random(seed), MetadataStateMachine(empty_image("c"))
    for index in range(1, COMMANDS + 1):
        command = encode_command(random_command(rng, machine.image))
        machine.apply(index, 1, command)
        yield command, machine.image


def _summary(digests: Iterable[str]) -> str:
    return hashlib.sha256(" ".join(digests).encode()).hexdigest()[:16]


def live_beside_first_release(seed: int) -> None:
    """Run one of the recorded histories. Raises Boom."""
    seed %= SEEDS
    digests = (image.digest().hex() for _, image in _history(seed) if image.index % DIGEST_EVERY == 0)
    if _summary(digests) != RECORDED.read_text().split()[seed]:
        raise Boom("the digests differ from those of the first release")


def _record() -> None:
    from tests.upgrade.releases import Release

    with tempfile.TemporaryDirectory() as temporary:
        commands = Path(temporary) / "commands"
        commands.write_text("".join(" ".join(c.hex() for c, _ in _history(seed)) + "\n" for seed in range(SEEDS)))
        reported = Release(FIRST_RELEASE, Path(temporary)).run("-c", REPLAY, str(commands), str(DIGEST_EVERY))
    RECORDED.write_text("".join(f"{_summary(line.split())}\n" for line in reported.splitlines()))


if __name__ == "__main__":
    _record()
