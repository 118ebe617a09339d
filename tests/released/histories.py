"""Random commands at the level of a release, with odd config values and later commands. It has decided them once.

    python -m tests.released.histories COMMIT

This runs the commands of each seed with that release's own code, from the project's history, and records its digests.
That is needed only if the commands here change.
"""

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from ottla.protocol.config_tables import tables_at
from ottla.protocol.group_configs import group_configs_at
from ottla.raft.metadata import commands as kinds, legacy
from ottla.raft.metadata.commands import Command, ConfigChange, LongConfigChange, encode_command
from ottla.raft.metadata.image import MetadataImage, empty_image
from ottla.raft.metadata.state_machine import MetadataStateMachine
from tests.raft.mixed_releases import random_command

from .decisions import VALUES, digest_of
from .releases import LEVELS

SEEDS, COMMANDS = 30, 300
LATER_NAMES = ("remote.copy.lag.ms", "log.preallocate", "share.assignment.interval.ms")
REPLAY = """
import sys
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.state_machine import MetadataStateMachine

for line in open(sys.argv[1]):
    machine = MetadataStateMachine(empty_image("c", int(sys.argv[2])))
    for index, command in enumerate(line.split(), 1):
        print(machine.apply(index, 1, bytes.fromhex(command)).hex(), end=" ")
    print(machine.image.digest().hex())
"""


def recorded_by(release: str) -> Path:
    """Return the file with a release's digests."""
    return Path(__file__).parent / release / "digests.txt"


def _config_command(rng: Random, level: int) -> Command:
    def change(rules: Any, kind: type[ConfigChange] = LongConfigChange) -> Any:
        lists = [name for name in sorted(rules) if rules[name].kind == "list"]
        name = rng.choice(lists if rng.random() < 0.3 else [*sorted(rules), *LATER_NAMES])
        return kind(name, rng.choice(("set", "set", "delete", "append", "subtract")), rng.choice(VALUES))

    tables, name = tables_at(level), rng.choice("abc")
    topic: Any = name * 22
    of_topic, of_group = change(tables.topic), change(group_configs_at(level), ConfigChange)
    configs = {of_topic.key: of_topic.value}
    bodies: list[Any] = [
        legacy.CreateTopic3(name, topic, 1, 1, configs=configs),
        legacy.CreateTopic3(name, topic, 1, 1, configs={"segment.jitter.ms": "9", "segment.ms": rng.choice("89")}),
        *[legacy.AlterConfigs2(topic, "", (of_topic,), rng.random() < 0.1)] * 4,
        legacy.AlterConfigs2(None, rng.choice(("", "1")), (change(tables.broker),)),
        legacy.AlterGroupConfigs1(name, (of_group,)),
    ]
    of_level_3 = (
        legacy.CreateTopic4(name, topic, 1, 1, configs=configs),
        legacy.AlterConfigs3(topic, "", (of_topic,)),
        legacy.AlterGroupConfigs2(name, (of_group,)),
    )
    bodies += [rng.choice(of_level_3)] if level == 2 else of_level_3 * 4
    if level >= 4:
        carried = max(level, 5)  # at level 4 these must be refused as unknown
        bodies += (
            kinds.CreateTopic(name, topic, 1, 1, configs=configs, level=carried),
            kinds.AlterConfigs(topic, "", (of_topic,), level=carried),
            kinds.AlterGroupConfigs(name, (of_group,), level=carried),
        )
    return Command(0, None, rng.choice(bodies), rng.choice((None, f"change {rng.random()}")))


def _history(seed: int, level: int) -> Iterator[tuple[bytes, bytes, MetadataImage]]:
    """Yield each command of a seed, with this release's result and image."""
    rng, machine = Random(seed), MetadataStateMachine(empty_image("c", level))
    for index in range(1, COMMANDS + 1):
        is_config = index > 30 and rng.random() < 0.6
        command = encode_command(_config_command(rng, level) if is_config else random_command(rng, machine.image))
        yield command, machine.apply(index, 1, command), machine.image


def digest_of_history(seed: int, level: int) -> str:
    """Return a digest of all results and of the last image."""
    steps = list(_history(seed, level))
    return digest_of(" ".join([*(result.hex() for _, result, _ in steps), steps[-1][2].digest().hex()]))


def _record(release: str) -> None:
    from tests.upgrade.releases import Release

    level = LEVELS[release]
    with tempfile.TemporaryDirectory() as temporary:
        commands = Path(temporary) / "commands"
        lines = (" ".join(command.hex() for command, *_ in _history(seed, level)) for seed in range(SEEDS))
        commands.write_text("".join(f"{line}\n" for line in lines))
        reported = Release(release, Path(temporary)).run("-c", REPLAY, str(commands), str(level))
    recorded_by(release).write_text("".join(f"{digest_of(line)}\n" for line in reported.splitlines()))


if __name__ == "__main__":
    _record(sys.argv[1])
