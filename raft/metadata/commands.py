"""Commands of the metadata quorum, and their encoding in the Raft log.

A command is one msgpack map. ``body.type`` has the kind and its version (``AlterPartition/1``). The decisions of a
version never change; new behaviour needs a new version. Unknown kinds and fields are refused, not ignored. Versions
that no node sends any more are in legacy.py.
"""

from typing import Annotated, Literal

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionEpoch, TopicId
from ottla.log.remote_pointer import RemotePart, RemotePointer
from ottla.protocol.message import Many
from ottla.protocol.mirrors import OriginChange, Truncation, Writer
from ottla.protocol.sites import Site

from .image import Degradation, Listener, MoveReason
from .replica_ranges import BOUND_CHARACTERS_MAX
from .security.commands import SecurityCommand, SecurityCommand2

MAX_COMMAND_BYTES = 1024 * 1024
MAX_REPLICAS = 32
"""Limit for the replicas of one partition."""
MAX_PRODUCER_ID_BLOCK = 1_000_000
MAX_LISTENERS = 8
"""Limit for a broker's listeners besides HTTP."""
MAX_DAMAGED = 20_000
"""Limit for the damaged partitions in a registration. With more of them, the disk counts as a new one."""
MAX_INTACT = 10_000
"""Limit for the intact partitions in a registration before version 5. Others do not count as intact."""
MAX_CONFIG_VALUE = 300_000
"""Limit for the characters of a config's value: a list with three replicas of each of 10,000 partitions."""
MAX_PARTITIONS_AT_ONCE = 500
"""Limit for the partitions that one command moves, or elects leaders for."""
MAX_ISR_CHANGES = 1_000
"""Limit for the partitions whose ISRs one command changes."""

_ID_MAX = 2**31 - 1
_INDEX_MAX = 2**62

_BrokerId = Annotated[BrokerId, msgspec.Meta(ge=1, le=_ID_MAX)]
_BrokerEpoch = Annotated[BrokerEpoch, msgspec.Meta(ge=0, le=_INDEX_MAX)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=_INDEX_MAX)]
_TopicId = Annotated[TopicId, msgspec.Meta(pattern=r"\A[A-Za-z0-9_-]{22}\Z")]
_ChangeId = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
_Short = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
_Replicas = Annotated[tuple[_BrokerId, ...], msgspec.Meta(max_length=MAX_REPLICAS)]
_Placement = Annotated[tuple[_Replicas, ...], msgspec.Meta(max_length=10_000)]
_Brokers = Annotated[tuple[_BrokerId, ...], msgspec.Meta(max_length=1_000)]
_Configs = Annotated[dict[str, str], msgspec.Meta(max_length=64)]
_ConfigLevel = Annotated[int, msgspec.Meta(ge=5, le=_ID_MAX)]  # lower levels had a version of the command each


class Requester(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The broker that sends a command, and the command's sequence. A retry repeats all three fields."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch
    sequence: _Count


class BrokerRun(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of RegisterBroker and of its previous version."""

    broker_id: _BrokerId
    incarnation_id: _Short
    directory_id: Annotated[DirectoryId, msgspec.Meta(min_length=1, max_length=255)]
    host: _Short
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    rack: _Short | None
    unclean: bool
    damaged: Annotated[tuple[tuple[_TopicId, _Count], ...], msgspec.Meta(max_length=MAX_DAMAGED)] = ()
    previous_broker_epoch: _BrokerEpoch | None = None
    offline: Annotated[tuple[tuple[_TopicId, _Count], ...], msgspec.Meta(max_length=MAX_DAMAGED)] = ()
    intact: Annotated[tuple[tuple[_TopicId, _Count], ...], msgspec.Meta(max_length=MAX_INTACT)] = ()


class RegisterBroker(BrokerRun, frozen=True, forbid_unknown_fields=True, tag="RegisterBroker/3"):
    """Register a broker at the start of its process. It gets a broker epoch and is fenced. Idempotent by incarnation.

    ``unclean`` means that the broker itself knows that its last stop was unclean. It then leaves the ISR and ELR of its
    partitions, but may stay their last known leader. ``damaged`` lists the partitions in which it may have lost
    records; there it does not count as the last known leader either.

    ``intact`` lists partitions in which the broker acknowledged only durable records (flush=ack). For them, ``unclean``
    is ignored. ``offline`` lists partitions that it cannot serve in this run, as in ReplicasOffline.

    ``previous_broker_epoch`` is the epoch found on its disk. It may be older than the latest one, if all later runs
    died before they were unfenced. ``listeners`` are for other protocols than HTTP.
    """

    listeners: Annotated[tuple[Listener, ...], msgspec.Meta(max_length=MAX_LISTENERS)] = ()


class RegisterBroker4(RegisterBroker, frozen=True, forbid_unknown_fields=True, tag="RegisterBroker/4"):
    """Register a broker. Version 4 adds ``machine``, the host that it shares with other brokers ("" if none).

    Only an ``eligible`` broker may become a voter of the quorum.
    """

    machine: Annotated[str, msgspec.Meta(max_length=255)] = ""
    eligible: bool = True


class RegisterBroker5(RegisterBroker4, frozen=True, forbid_unknown_fields=True, tag="RegisterBroker/5"):
    """Register a broker. Version 5 ignores ``intact``, and reports the exceptions instead.

    ``unsynced`` has the replicas that may have acknowledged records before their sync, in the form of
    replica_ranges.py. ``unclean`` applies only to them.
    """

    unsynced: tuple[Annotated[str, msgspec.Meta(max_length=BOUND_CHARACTERS_MAX)], ...] = ()


class AssignNodeId(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AssignNodeId/1"):
    """Assign a new node id to the data directory of a node that joins after the founding. Idempotent by directory id.

    ``first`` is the lowest id that may be assigned, because the lower ones belong to the founding voters.
    """

    directory_id: Annotated[DirectoryId, msgspec.Meta(min_length=1, max_length=255)]
    first: _BrokerId


class FenceBroker(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="FenceBroker/1"):
    """Remove a broker from every ISR and elect new leaders for its partitions."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch


class UnfenceBroker(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="UnfenceBroker/1"):
    """Let a broker lead again. It becomes leader of partitions without one if it is eligible."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch


class DrainBroker(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="DrainBroker/1"):
    """Move a broker's leaderships before it stops, and remove it from every ISR that has enough other members."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch


class ReplicasOffline(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="ReplicasOffline/1"):
    """Report replicas that a running broker cannot serve, until it restarts or sends ReplicasReturn (KIP-112)."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch
    partitions: Annotated[tuple[tuple[_TopicId, _Count], ...], msgspec.Meta(max_length=MAX_DAMAGED)]


class ReplicasReturn(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="ReplicasReturn/1"):
    """Bring a running broker's offline replicas back online. It has quarantined their logs, and will copy them anew."""

    broker_id: _BrokerId
    broker_epoch: _BrokerEpoch
    partitions: Annotated[tuple[tuple[_TopicId, _Count], ...], msgspec.Meta(max_length=MAX_DAMAGED)]


class NewTopic(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of all versions of CreateTopic. None as partition count or replication factor means the default."""

    name: Annotated[str, msgspec.Meta(max_length=1024)]
    topic_id: _TopicId
    partition_count: int | None = None
    replication_factor: int | None = None
    assignments: Annotated[tuple[_Replicas, ...], msgspec.Meta(max_length=100_000)] | None = None
    configs: _Configs = {}
    placement_seed: int = 0
    auto_created: bool = False  # then an existing topic is a success


class CreateTopic(NewTopic, frozen=True, forbid_unknown_fields=True, kw_only=True, tag="CreateTopic/5"):
    """Create a topic, with configs that exist at the feature level ``level``. Idempotent by topic id.

    Partitions with an explicit assignment are pinned against automatic moves. The others avoid the brokers in ``full``,
    whose disks the controller has found too full. ``placed`` is a placement that the controller has precomputed for all
    nodes. Automatic moves may change it later.
    """

    full: _Brokers = ()
    level: _ConfigLevel
    placed: _Placement = ()


class ConfigChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change to one config (KIP-339). ``append`` and ``subtract`` are for lists; ``delete`` has no value."""

    key: _Short
    op: Literal["set", "delete", "append", "subtract"]
    value: Annotated[str, msgspec.Meta(max_length=1024)] = ""


class LongConfigChange(ConfigChange, frozen=True, forbid_unknown_fields=True):
    """A ConfigChange whose value may be long enough to list every replica of a large topic."""

    value: Annotated[str, msgspec.Meta(max_length=MAX_CONFIG_VALUE)] = ""


class ChangedConfigs(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of all versions of AlterConfigs.

    If ``topic_id`` is None, ``broker`` is a broker's number in decimal, or "" for the default of all brokers without a
    value of their own. ``replace`` removes all configs that are not named (Kafka's older AlterConfigs).
    """

    topic_id: _TopicId | None
    broker: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{0,10}\Z")]
    changes: Annotated[tuple[LongConfigChange, ...], msgspec.Meta(max_length=64)]
    replace: bool = False


class AlterConfigs(ChangedConfigs, frozen=True, forbid_unknown_fields=True, kw_only=True, tag="AlterConfigs/4"):
    """Change configs of a topic or of brokers that exist at the feature level ``level``: all of them, or none."""

    level: _ConfigLevel


class ChangedGroupConfigs(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of all versions of AlterGroupConfigs. ``replace`` removes all configs that are not named."""

    group_id: Annotated[str, msgspec.Meta(min_length=1, max_length=1024)]
    changes: Annotated[tuple[ConfigChange, ...], msgspec.Meta(max_length=64)]
    replace: bool = False


class AlterGroupConfigs(
    ChangedGroupConfigs, frozen=True, forbid_unknown_fields=True, kw_only=True, tag="AlterGroupConfigs/3"
):
    """Change configs of a group that exist at the feature level ``level``: all of them, or none."""

    level: _ConfigLevel


class DeleteTopic(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="DeleteTopic/1"):
    """Delete a topic. Brokers rename its directories and delete them later."""

    topic_id: _TopicId


class NewPartitions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of all versions of CreatePartitions."""

    topic_id: _TopicId
    new_count: int
    placement_seed: int = 0


class CreatePartitions(NewPartitions, frozen=True, forbid_unknown_fields=True, tag="CreatePartitions/4"):
    """Increase a topic's partitions to ``new_count``. The other fields are as in CreateTopic, for the new ones."""

    assignments: Annotated[tuple[_Replicas, ...], msgspec.Meta(max_length=100_000)] | None = None
    full: _Brokers = ()
    placed: _Placement = ()


class CreatePartitions5(CreatePartitions, frozen=True, forbid_unknown_fields=True, tag="CreatePartitions/5"):
    """Version 5 has the end offset of each existing partition, or none of them if a leader did not respond."""

    ends: Annotated[tuple[_Count, ...], msgspec.Meta(max_length=10_000)] = ()


class AlterPartition(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterPartition/1"):
    """A leader changes the ISR. Its leader and partition epochs (KIP-497) and all broker epochs must be current."""

    topic_id: _TopicId
    partition: int
    leader_epoch: LeaderEpoch
    partition_epoch: PartitionEpoch
    new_isr: Annotated[tuple[tuple[_BrokerId, _BrokerEpoch], ...], msgspec.Meta(max_length=MAX_REPLICAS)]


class AlterPartitions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterPartitions/1"):
    """A leader changes several ISRs. Each change succeeds or fails independently."""

    changes: Annotated[tuple[AlterPartition, ...], msgspec.Meta(max_length=MAX_ISR_CHANGES)]


class AllocateProducerIds(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AllocateProducerIds/1"):
    """Reserve ``count`` producer ids that were never assigned before. Only nodes of 0.5.0 send it."""

    count: int


class Reassignment(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The wanted replicas of one partition. None cancels a reassignment in progress."""

    topic_id: _TopicId
    partition: int
    replicas: _Replicas | None


class AlterPartitionReassignments(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterPartitionReassignments/1"
):
    """Start or cancel partition reassignments (KIP-455). Each one succeeds or fails independently."""

    changes: Annotated[tuple[Reassignment, ...], msgspec.Meta(max_length=MAX_PARTITIONS_AT_ONCE)]


class AlterPartitionReassignments2(
    AlterPartitionReassignments, frozen=True, forbid_unknown_fields=True, tag="AlterPartitionReassignments/2"
):
    """Move partitions. Version 2 also pins them against automatic moves; with ``pins`` false it only unpins them."""

    pins: bool = True


class AutomaticMove(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A move that the controller has planned for a partition with the replicas ``before``.

    ``after`` has the target replicas, or is None to cancel the move.
    """

    topic_id: _TopicId
    partition: int
    before: _Replicas
    after: _Replicas | None
    reason: MoveReason


class MoveReplicas(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="MoveReplicas/1"):
    """Start or cancel automatic moves. Each is checked independently, and refused if its reason no longer holds."""

    moves: Annotated[tuple[AutomaticMove, ...], msgspec.Meta(max_length=MAX_PARTITIONS_AT_ONCE)]


class Election(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One partition for which to elect a leader."""

    topic_id: _TopicId
    partition: int


class ElectLeaders(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="ElectLeaders/1"):
    """Make each partition's preferred replica its leader, if that replica is in sync (KIP-460).

    With ``unclean``, a partition without an eligible leader gets ``leader``, or any live replica, although it may lack
    committed records. This is an operator's last resort.
    """

    elections: Annotated[tuple[Election, ...], msgspec.Meta(max_length=MAX_PARTITIONS_AT_ONCE)]
    unclean: bool = False
    leader: _BrokerId | None = None


class SetDrained(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="SetDrained/1"):
    """Drain or undrain a broker, across restarts. A drained broker leads a partition only if no other broker can."""

    broker_id: _BrokerId
    drained: bool


class SetDegraded(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="SetDegraded/1"):
    """Demote a half-working broker, across restarts, or with None end its demotion. Only the controller sends this."""

    broker_id: _BrokerId
    mark: Degradation | None


class SetLevel(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="SetLevel/1"):
    """Raise the cluster's feature level. Its features are used only after OpenLevel.

    ``retired`` are nodes that never come back.
    """

    level: Annotated[int, msgspec.Meta(ge=2, le=1_000)]
    retired: Annotated[tuple[_BrokerId, ...], msgspec.Meta(max_length=1_000)] = ()


class OpenLevel(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="OpenLevel/1"):
    """Enable the features of the level that SetLevel set, once no member's disk can be used by an older release."""

    level: Annotated[int, msgspec.Meta(ge=2, le=1_000)]


class RetireNode(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RetireNode/1"):
    """Remove a decommissioned node from the metadata."""

    broker_id: _BrokerId


class ReportRemoteStore(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="ReportRemoteStore/1"):
    """Report the id that the requesting broker has read from its remote store."""

    store_id: _Short


class AppendedParts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Consecutive parts that a leader has uploaded, with their last leader epoch and their largest timestamps."""

    first: RemotePart
    last: RemotePart
    end_epoch: LeaderEpoch | None
    largest_timestamp_ms: int
    age_ms: int


class PointerUpdate(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A leader's change to a RemotePointer. Offsets and part numbers only rise; ``adopted`` replaces the pointer."""

    topic_id: _TopicId
    partition: int
    leader_epoch: LeaderEpoch
    start_offset: Offset = Offset(0)
    appended: AppendedParts | None = None
    oldest: RemotePart | None = None
    deleted_number: int = 0
    swept_number: int = 0
    adopted: RemotePointer | None = None


class UpdateRemotePointers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="UpdateRemotePointers/1"):
    """Change the RemotePointers of partitions that the sender leads. Each update succeeds or fails independently."""

    updates: Annotated[tuple[PointerUpdate, ...], msgspec.Meta(max_length=MAX_PARTITIONS_AT_ONCE)]


class RestoreRemotePointers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RestoreRemotePointers/1"):
    """Point the partitions of a topic that is being restored at the remote parts of another topic.

    Their leader epochs rise above those of the parts, and new producers get ids from ``next_producer_id`` on.
    """

    topic_id: _TopicId
    pointers: Annotated[tuple[tuple[int, RemotePointer], ...], msgspec.Meta(max_length=MAX_PARTITIONS_AT_ONCE)]
    next_producer_id: Annotated[int, msgspec.Meta(ge=0, le=_INDEX_MAX)]


class RestoreRemotePointers2(RestoreRemotePointers, frozen=True, tag="RestoreRemotePointers/2"):
    """Restore remote pointers. Version 2 also replaces an existing pointer that ends before the new one.

    The replicas then drop their logs, so the sender must know that the new pointer covers all of their records.
    """


class NoteRemoteDeletion(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="NoteRemoteDeletion/1"):
    """Record when a topic was marked as deleted in the remote store. ``emptied_ms=None`` stops tracking the topic."""

    topic_id: _TopicId
    emptied_ms: _Count | None


class AlterOrigins(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterOrigins/1"):
    """Set the mirror writer and the origin of topics. A change is refused if its topic has an unexpected writer."""

    changes: Annotated[tuple[OriginChange, ...], Many]


class TruncateMirrored(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="TruncateMirrored/1"):
    """Truncate committed records from partitions that the mirror ``writer`` writes, and begin a new leader epoch."""

    writer: Writer
    truncations: Annotated[tuple[Truncation, ...], Many]


class AlterSite(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="AlterSite/1"):
    """Replace the cluster's Site. It has no effect unless ``site`` has the next version."""

    site: Site


class RaiseEpochs(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="RaiseEpochs/1"):
    """Raise the leader epochs of topics that the mirror ``writer`` writes to at least ``epoch``."""

    writer: Writer
    topic_ids: Annotated[tuple[_TopicId, ...], Many]
    epoch: _Count


class NoteRemovals(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="NoteRemovals/1"):
    """Add records to the trash before they leave their logs. A range is a topic id, a partition, and two offsets.

    The topics in ``lowered`` are treated as if their retention had been lowered.
    """

    is_trim: bool
    ranges: Annotated[tuple[tuple[_TopicId, int, int, int], ...], Many]
    lowered: Annotated[tuple[_TopicId, ...], Many] = ()


class PurgeTrash(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="PurgeTrash/1"):
    """Take a topic out of the trash, or only the removals from ``partitions``. If it was undeleted, those stay."""

    topic_id: _TopicId
    partitions: Annotated[tuple[int, ...], Many] = ()
    is_undeleted: bool = False


class UndeleteTopic(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="UndeleteTopic/1"):
    """Create a topic on the replicas of the deleted topic ``old_id``, whose directories it takes over.

    For each partition, ``holders`` has the replicas with all committed records, and ``ends`` the log end offset.
    Idempotent by topic id.
    """

    old_id: _TopicId
    name: Annotated[str, msgspec.Meta(max_length=1024)]
    topic_id: _TopicId
    configs: _Configs
    level: _ConfigLevel
    holders: _Placement
    ends: Annotated[tuple[_Count, ...], Many]


class ExpireTrash(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="ExpireTrash/1"):
    """Take out of the trash what has expired of these topics at ``now_ms``."""

    topic_ids: Annotated[tuple[_TopicId, ...], Many]
    now_ms: int


class StampTrash(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag="StampTrash/1"):
    """Replace the times after ``now_ms`` in the trash's entries of these topics with ``now_ms``."""

    topic_ids: Annotated[tuple[_TopicId, ...], Many]
    now_ms: int


Body = (
    RegisterBroker
    | RegisterBroker4
    | RegisterBroker5
    | AssignNodeId
    | FenceBroker
    | UnfenceBroker
    | DrainBroker
    | ReplicasOffline
    | ReplicasReturn
    | CreateTopic
    | AlterConfigs
    | AlterGroupConfigs
    | DeleteTopic
    | CreatePartitions
    | CreatePartitions5
    | AlterPartition
    | AlterPartitions
    | AllocateProducerIds
    | AlterPartitionReassignments
    | AlterPartitionReassignments2
    | MoveReplicas
    | ElectLeaders
    | SetDrained
    | SetDegraded
    | SetLevel
    | OpenLevel
    | RetireNode
    | ReportRemoteStore
    | UpdateRemotePointers
    | RestoreRemotePointers
    | RestoreRemotePointers2
    | NoteRemoteDeletion
    | AlterOrigins
    | TruncateMirrored
    | AlterSite
    | RaiseEpochs
    | NoteRemovals
    | PurgeTrash
    | UndeleteTopic
    | ExpireTrash
    | StampTrash
    | SecurityCommand
    | SecurityCommand2
)


class Command(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One command in the Raft log. It has its proposer's time, so that applying it needs no clock."""

    proposed_at_ms: int
    requester: Requester | None
    body: Body
    change_id: _ChangeId | None = None  # a client's id, the same for all its attempts at this change


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Encode a command for the Raft log."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Return the decoded command. Raises msgspec.DecodeError, or its subclass ValidationError, if it is invalid."""
    return _decoder.decode(data)
