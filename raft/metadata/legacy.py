"""What the metadata of earlier releases needs for its replay: their commands, and the levels that changed decisions.

A Raft log may begin with the commands of any release. ``upgraded`` converts each superseded version to today's
command, which the same functions then decide. Where an old version was decided differently, the converted command has
a lower ``level`` or a subclass of this module. Nothing here may change: every node must repeat the first decision.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Annotated, get_args

import msgspec
from msgspec.structs import asdict

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId

from ..peers.feature_levels import KNOWN
from . import commands
from .commands import (
    MAX_REPLICAS,
    AlterConfigs,
    AlterGroupConfigs,
    Body,
    BrokerRun,
    ChangedConfigs,
    ChangedGroupConfigs,
    Command,
    ConfigChange,
    CreatePartitions,
    CreateTopic,
    NewPartitions,
    NewTopic,
    RegisterBroker,
    Requester,
)
from .image import MetadataImage
from .security.commands import RotatePassword, SecurityCommand

# --- levels -----------------------------------------------------------------------------------------------------------

AUTO_BALANCE_LEVEL = 3
"""The controller moves replicas by itself, and the metadata has successors of brokers and pinned partitions."""
REMOTE_STORAGE_LEVEL = 3
"""The metadata has a store's id, and pointers to remote records."""
DELETED_TOPICS_LEVEL = 4
"""The metadata keeps the name, the configs and the pointers of a deleted topic until the remote store has them."""
DETACHED_POINTERS_LEVEL = 4
"""Turning tiering off keeps the records that are on the disks."""
LARGE_CLUSTERS_LEVEL = 5
"""A cluster may have more than ``SMALL_CLUSTER_PARTITIONS`` partitions."""
TRASH_LEVEL = 6
"""The metadata has the trash, and topics can be protected."""
HTTP_CERTIFICATES_LEVEL = 6
"""The HTTP ports can require client certificates."""

SMALL_CLUSTER_PARTITIONS = 100_000

COMMAND_LEVELS: Mapping[type, int] = {
    kind: level
    for level, kinds in {
        2: (commands.OpenLevel, commands.RegisterBroker4, commands.ReplicasReturn, commands.RetireNode),
        3: (
            commands.AlterPartitionReassignments2,
            commands.MoveReplicas,
            commands.NoteRemoteDeletion,
            commands.ReportRemoteStore,
            commands.RestoreRemotePointers,
            commands.UpdateRemotePointers,
        ),
        4: (commands.RestoreRemotePointers2,),
        5: (commands.AlterOrigins, commands.AlterPartitions, CreatePartitions, commands.TruncateMirrored),
        6: (
            commands.AlterSite,
            commands.ExpireTrash,
            commands.NoteRemovals,
            commands.PurgeTrash,
            commands.RaiseEpochs,
            commands.SetDegraded,
        ),
    }.items()
    for kind in kinds
} | {**dict.fromkeys(get_args(SecurityCommand), 2), RotatePassword: 5}
"""The level from which on a command exists, if that is not the first. Below it, the command was refused."""


def is_outdated(image: MetadataImage) -> bool:
    """Return whether the metadata is at a level at which this release serves nobody (broker/server/legacy.py)."""
    return image.open_level < KNOWN.oldest


# --- superseded commands ----------------------------------------------------------------------------------------------

_Node = Annotated[BrokerId, msgspec.Meta(ge=1, le=2**31 - 1)]
_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
_Assignments = Annotated[
    tuple[Annotated[tuple[_Node, ...], msgspec.Meta(max_length=MAX_REPLICAS)], ...], msgspec.Meta(max_length=100_000)
]
_Full = Annotated[tuple[_Node, ...], msgspec.Meta(max_length=1_000)]


class RegisterBroker1(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RegisterBroker/1"):
    """``quarantined`` means that all partitions are damaged."""

    broker_id: _Node
    incarnation_id: _Name
    directory_id: Annotated[DirectoryId, msgspec.Meta(min_length=1, max_length=255)]
    host: _Name
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    rack: _Name | None
    unclean: bool
    previous_broker_epoch: Annotated[BrokerEpoch, msgspec.Meta(ge=0, le=2**62)] | None = None
    quarantined: bool = False


class RegisterBroker2(BrokerRun, frozen=True, tag="RegisterBroker/2"):
    """It has no ``listeners``."""


class CreateTopic1(NewTopic, frozen=True, tag="CreateTopic/1"):
    """It accepts only three configs."""


class CreateTopic2(NewTopic, frozen=True, tag="CreateTopic/2"):
    """It accepts the configs of level 1."""


class CreateTopic3(NewTopic, frozen=True, tag="CreateTopic/3"):
    """It accepts the configs of level 2."""


class CreateTopic4(NewTopic, frozen=True, tag="CreateTopic/4"):
    """It accepts the configs of level 3, and pins assigned partitions."""

    full: _Full = ()


class AlterConfigs1(ChangedConfigs, frozen=True, tag="AlterConfigs/1"):
    """It accepts the configs of level 1, and only short values."""

    changes: Annotated[tuple[ConfigChange, ...], msgspec.Meta(max_length=64)]  # type: ignore[assignment]


class AlterConfigs2(ChangedConfigs, frozen=True, tag="AlterConfigs/2"):
    """It accepts the configs of level 2."""


class AlterConfigs3(ChangedConfigs, frozen=True, tag="AlterConfigs/3"):
    """It accepts the configs of level 3."""


class AlterGroupConfigs1(ChangedGroupConfigs, frozen=True, tag="AlterGroupConfigs/1"):
    """It accepts the configs of level 2."""


class AlterGroupConfigs2(ChangedGroupConfigs, frozen=True, tag="AlterGroupConfigs/2"):
    """It accepts the configs of level 3."""


class CreatePartitions1(NewPartitions, frozen=True, tag="CreatePartitions/1"):
    """It cannot assign replicas."""


class CreatePartitions2(NewPartitions, frozen=True, tag="CreatePartitions/2"):
    """It assigns replicas, without pinning them."""

    assignments: _Assignments = ()


class CreatePartitions3(NewPartitions, frozen=True, tag="CreatePartitions/3"):
    """It pins assigned partitions, and has the limit of a small cluster."""

    assignments: _Assignments | None = None
    full: _Full = ()


Superseded = (
    RegisterBroker1
    | RegisterBroker2
    | CreateTopic1
    | CreateTopic2
    | CreateTopic3
    | CreateTopic4
    | AlterConfigs1
    | AlterConfigs2
    | AlterConfigs3
    | AlterGroupConfigs1
    | AlterGroupConfigs2
    | CreatePartitions1
    | CreatePartitions2
    | CreatePartitions3
)


class StoredCommand(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A Command as any release has written it."""

    proposed_at_ms: int
    requester: Requester | None
    body: Body | Superseded
    change_id: Annotated[str, msgspec.Meta(min_length=1, max_length=64)] | None = None


class SubmittedCommand(StoredCommand, frozen=True):
    """A Command as a broker sends it to the controller. A node of 0.5.0 sets ``flush`` with AlterConfigs/1."""

    body: Body | AlterConfigs1

    def current(self) -> Command:
        """Return the command in a form that both releases decide alike."""
        body = self.body
        if isinstance(body, AlterConfigs1):
            body = AlterConfigs(**asdict(body), level=KNOWN.oldest)
        return Command(self.proposed_at_ms, self.requester, body, self.change_id)


# --- conversion -------------------------------------------------------------------------------------------------------


class EarlyRegistration(RegisterBroker, frozen=True):
    """A converted RegisterBroker/1 or /2. Only the last run's broker epoch on its disk shows a clean stop."""

    quarantined: bool = False


class EarlyCreation(CreateTopic, frozen=True):
    """A converted CreateTopic/1, which accepts only three configs."""


class EarlyGrowth(CreatePartitions, frozen=True, kw_only=True):
    """A converted CreatePartitions of a version that began at ``level``."""

    level: int


_CONVERSIONS: Mapping[type, Callable[..., Body]] = {
    RegisterBroker1: EarlyRegistration,
    RegisterBroker2: EarlyRegistration,
    CreateTopic1: partial(EarlyCreation, level=1),
    CreateTopic2: partial(CreateTopic, level=1),
    CreateTopic3: partial(CreateTopic, level=2),
    CreateTopic4: partial(CreateTopic, level=3),
    AlterConfigs1: partial(AlterConfigs, level=1),
    AlterConfigs2: partial(AlterConfigs, level=2),
    AlterConfigs3: partial(AlterConfigs, level=3),
    AlterGroupConfigs1: partial(AlterGroupConfigs, level=2),
    AlterGroupConfigs2: partial(AlterGroupConfigs, level=3),
    CreatePartitions1: partial(EarlyGrowth, level=1),
    CreatePartitions2: partial(EarlyGrowth, level=1),
    CreatePartitions3: partial(EarlyGrowth, level=3),
}

decode_stored = msgspec.msgpack.Decoder(StoredCommand).decode
"""Return the command in a log entry. Raises msgspec.DecodeError, or its subclass ValidationError, if it is invalid."""


def upgraded(stored: StoredCommand) -> Command:
    """Return the command in today's form."""
    body = stored.body
    if isinstance(body, Superseded):
        body = _CONVERSIONS[type(body)](**asdict(body))
    return Command(stored.proposed_at_ms, stored.requester, body, stored.change_id)


def released_name(stored: StoredCommand) -> str:
    """Return the name of a command in the text of a refusal, which is state, and so stays if its class is renamed."""
    tag = str(stored.body.__struct_config__.tag)
    irregular = {"CreateTopic/2": "CreateTopicWithConfigs", "CreatePartitions/2": "CreatePartitionsAssigned"}
    return irregular.get(tag) or tag.removesuffix("/1").replace("/", "")
