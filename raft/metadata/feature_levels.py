"""Feature levels (like Kafka's metadata.version): what all members of a cluster understand.

See docs/internals/contributing.md for how to add something behind a feature level.

A cluster stays at its feature level until an operator finalizes an upgrade (SetLevel), which raises it by one. Until
then every node decides and writes exactly what the release that introduced this feature level does.
"""

from collections.abc import Mapping
from typing import get_args

from ..peers.feature_levels import KNOWN
from .commands import (
    AlterConfigs2,
    AlterConfigs3,
    AlterGroupConfigs,
    AlterGroupConfigs2,
    AlterPartitionReassignments2,
    Body,
    CreatePartitions3,
    CreateTopic3,
    CreateTopic4,
    MoveReplicas,
    NoteRemoteDeletion,
    OpenLevel,
    RegisterBroker4,
    ReplicasReturn,
    ReportRemoteStore,
    RestoreRemotePointers,
    RestoreRemotePointers2,
    RetireNode,
    UpdateRemotePointers,
)
from .image import MetadataImage
from .security.commands import SecurityCommand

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
)


def level_of(body: Body) -> int:
    """Return the feature level from which on a cluster knows this kind and version of command.

    Below it, the command is refused with the message of the release that does not know it.
    """
    return _COMMANDS.get(type(body), OLDEST)


def level_to_use(image: MetadataImage) -> int:
    """Return the feature level whose commands and configs brokers may use.

    It rises after the cluster's feature level, when no older release can start on any member's disk.
    """
    return image.open_level


def feature_level_error(body: Body, level: int) -> str | None:
    """Return why a cluster at this feature level cannot execute a command, and the remedy, or None."""
    if level_of(body) <= level:
        return None
    return (
        f"this needs level {level_of(body)}, but the cluster is at level {level}. "
        "When all nodes run the new release, type: ottla upgrade finalize"
    )
