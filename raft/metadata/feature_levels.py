"""Feature levels (like Kafka's metadata.version): what all members of a cluster understand.

See docs/internals/contributing.md for how to add something behind a feature level.

A cluster stays at its feature level until an operator finalizes an upgrade (SetLevel), which raises it by one. Until
then every node decides and writes exactly what the release that introduced this feature level does.
"""

from collections.abc import Callable, Mapping
from typing import get_args

from msgspec.structs import asdict

from ottla.protocol.features import CONFIG_COMMANDS_LEVEL, at_level

from ..peers.feature_levels import KNOWN
from .commands import (
    AlterConfigs,
    AlterConfigs2,
    AlterConfigs3,
    AlterConfigs4,
    AlterGroupConfigs,
    AlterGroupConfigs2,
    AlterGroupConfigs3,
    AlterOrigins,
    AlterPartitionReassignments2,
    AlterPartitions,
    AlterSite,
    Body,
    CreatePartitions3,
    CreatePartitions4,
    CreateTopic3,
    CreateTopic4,
    CreateTopic5,
    CreateTopicWithConfigs,
    ExpireTrash,
    MoveReplicas,
    NoteRemoteDeletion,
    NoteRemovals,
    OpenLevel,
    PurgeTrash,
    RaiseEpochs,
    RegisterBroker4,
    ReplicasReturn,
    ReportRemoteStore,
    RestoreRemotePointers,
    RestoreRemotePointers2,
    RetireNode,
    SetDegraded,
    TruncateMirrored,
    UpdateRemotePointers,
)
from .image import MetadataImage
from .security.commands import RotatePassword, SecurityCommand

OLDEST, NEWEST = KNOWN

_COMMANDS: Mapping[type, int] = (
    dict.fromkeys(
        (
            AlterConfigs2,
            AlterGroupConfigs,
            CreateTopic3,
            OpenLevel,
            RegisterBroker4,
            ReplicasReturn,
            RetireNode,
            *get_args(SecurityCommand),
        ),
        2,
    )
    | dict.fromkeys(
        (
            AlterConfigs3,
            AlterGroupConfigs2,
            AlterPartitionReassignments2,
            CreatePartitions3,
            CreateTopic4,
            MoveReplicas,
            NoteRemoteDeletion,
            ReportRemoteStore,
            RestoreRemotePointers,
            UpdateRemotePointers,
        ),
        3,
    )
    | dict.fromkeys((RestoreRemotePointers2,), 4)
    | dict.fromkeys((AlterOrigins, AlterPartitions, CreatePartitions4, RotatePassword, TruncateMirrored), 5)
    | dict.fromkeys((AlterSite, ExpireTrash, NoteRemovals, PurgeTrash, RaiseEpochs, SetDegraded), 6)
)

_CONFIG_COMMANDS: Mapping[type, Mapping[int, Callable[..., Body]]] = {
    CreateTopicWithConfigs: {1: CreateTopicWithConfigs, 2: CreateTopic3, 3: CreateTopic4, 5: CreateTopic5},
    AlterConfigs: {1: AlterConfigs, 2: AlterConfigs2, 3: AlterConfigs3, 5: AlterConfigs4},
    AlterGroupConfigs: {1: AlterGroupConfigs, 3: AlterGroupConfigs2, 5: AlterGroupConfigs3},
}
"""The versions of the commands with configs, by the level from which on brokers send them."""


def level_of(body: Body) -> int:
    """Return the lowest feature level that supports this kind and version of command.

    Below that level, the command is refused with the same message that an older release would give.
    """
    if isinstance(body, CreateTopic5 | AlterConfigs4 | AlterGroupConfigs3):
        return body.level
    return _COMMANDS.get(type(body), OLDEST)


def for_level(body: CreateTopicWithConfigs | AlterConfigs | AlterGroupConfigs, level: int) -> Body:
    """Convert a config command from its first version, ``body``, to the version that this feature level uses."""
    fields = asdict(body) | ({"level": level} if level >= CONFIG_COMMANDS_LEVEL else {})
    return at_level(_CONFIG_COMMANDS[type(body)], level)(**fields)


def level_to_use(image: MetadataImage) -> int:
    """Return the feature level whose commands and configs brokers may use.

    It follows the cluster's feature level, but only once no older release can start on any member's data directory.
    """
    return image.open_level


def feature_level_error(body: Body, level: int) -> str | None:
    """Return an error message if the command needs a higher feature level than ``level``, or else None."""
    return level_error(level_of(body), level)


def level_error(needed: int, level: int) -> str | None:
    """Return an error message if the cluster's feature level ``level`` is below ``needed``, or else None."""
    if needed <= level:
        return None
    return (
        f"this needs level {needed}, but the cluster is at level {level}. "
        "When all nodes run the new release, type: ottla upgrade finalize"
    )
