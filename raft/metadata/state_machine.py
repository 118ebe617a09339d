"""The cluster's replicated state machine: it turns committed commands into events, and applies these."""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from ottla.common.failpoints import failpoint

from .broker_decisions import (
    assign_node_id,
    drain,
    fence,
    open_level,
    register,
    replicas_offline,
    replicas_return,
    retire_node,
    set_degraded,
    set_level,
    unfence,
)
from .commands import (
    MAX_COMMAND_BYTES,
    MAX_PRODUCER_ID_BLOCK,
    AllocateProducerIds,
    AlterConfigs,
    AlterGroupConfigs,
    AlterOrigins,
    AlterPartition,
    AlterPartitionReassignments,
    AlterPartitions,
    AlterSite,
    AssignNodeId,
    Command,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    DrainBroker,
    ElectLeaders,
    ExpireTrash,
    FenceBroker,
    MoveReplicas,
    NoteRemoteDeletion,
    NoteRemovals,
    OpenLevel,
    PurgeTrash,
    RaiseEpochs,
    RegisterBroker,
    ReplicasOffline,
    ReplicasReturn,
    ReportRemoteStore,
    Requester,
    RestoreRemotePointers,
    RetireNode,
    SetDegraded,
    SetDrained,
    SetLevel,
    StampTrash,
    TruncateMirrored,
    UndeleteTopic,
    UnfenceBroker,
    UpdateRemotePointers,
)
from .config_decisions import alter_configs
from .decision import Decision, DecisionContext, current_broker, refuse
from .digests import Digester, is_due
from .events import ChangeRecorded, Event, ProducerIdsAllocated, ResultRecorded
from .feature_levels import level_of
from .group_config_decisions import alter_group_configs
from .image import RESULT_WINDOW, MetadataImage, empty_image
from .legacy import decode_stored, released_name, upgraded
from .mirror_decisions import (
    alter_origins,
    alter_site,
    raise_epochs,
    refuse_new_topic,
    truncate_mirrored,
    without_standby_role,
)
from .partition_decisions import alter_partition, alter_partitions
from .reassignment import alter_reassignments, elect_leaders, move_replicas, set_drained
from .remote_decisions import note_deletion, report_store, restore_pointers, update_pointers
from .replay import replay, replay_all
from .replica_index import ReplicaIndex
from .results import ProducerIdBlock, Refused, decode_result, encode_result
from .security.commands import SecurityCommand
from .security.decisions import decide_security
from .topic_decisions import create_partitions, create_topic, delete_topic
from .trash_decisions import (
    expire_trash,
    note_removals,
    purge_trash,
    stamp_trash,
    with_lowered_retention,
    with_trashed_topic,
)
from .undelete_decision import undelete_topic

__all__ = ["Decision", "MetadataStateMachine", "Observer", "decide", "replay"]

MAX_PRODUCER_ID = 2**62
UNKNOWN_COMMAND = "these bytes are no command of this version"

Observer = Callable[[MetadataImage, Sequence[Event]], None]
"""Called with the new image and the events that produced it, in the same step. It must not raise."""


def decide(image: MetadataImage, index: int, command: Command, replicas: ReplicaIndex | None = None) -> Decision:
    """Return the events and the result of the command at a Raft index. This is a pure function.

    ``replicas`` is the image's ReplicaIndex; without it, one is built.

    If a requester repeats a sequence number, it gets the first result, and nothing changes. A number too old for its
    result to be cached is refused as STALE, and a request of another broker epoch as STALE_BROKER_EPOCH.
    """
    requester = command.requester
    context = DecisionContext(image, index, requester, ReplicaIndex(image.topics) if replicas is None else replicas)
    if requester is None:
        return _decide_change(context, command)
    cached = _cached_decision(image, requester)
    if cached is not None:
        return cached
    decision = _decide_change(context, command)
    recorded = ResultRecorded(
        requester.broker_id, requester.broker_epoch, requester.sequence, encode_result(decision.result)
    )
    return Decision([*decision.events, recorded], decision.result)


def _decide_change(context: DecisionContext, command: Command) -> Decision:
    """Decide a command, or return the stored result if its ``change_id`` was seen before.

    This makes a client's retry idempotent even if it arrives through another broker (as in RIFL).
    """
    if command.change_id is None:
        return _decide_body(context, command)
    if (known := context.image.changes.get(command.change_id)) is not None:
        return Decision((), decode_result(known))
    decision = _decide_body(context, command)
    recorded = ChangeRecorded(command.change_id, encode_result(decision.result))
    return Decision([*decision.events, recorded], decision.result)


class MetadataStateMachine:
    """Holds the current metadata image, and applies committed Raft commands to it in order."""

    def __init__(self, image: MetadataImage | None = None, observer: Observer | None = None) -> None:
        self.image = empty_image() if image is None else image
        self.digester = Digester()  # of the first image in each thousand of commands
        self._observer = observer
        self._replicas = ReplicaIndex(self.image.topics)

    @property
    def replicas(self) -> ReplicaIndex:
        """The ReplicaIndex of the current image. It is rebuilt after a snapshot was restored."""
        if self._replicas.topics is not self.image.topics:
            self._replicas = ReplicaIndex(self.image.topics)
        return self._replicas

    @failpoint("raft.apply")
    def apply(self, index: int, term: int, command: bytes) -> bytes:
        """Apply one committed command and return its encoded result.

        It is deterministic and never raises: bytes that are not a valid command have the result ``Refused``.
        The Raft ``term`` is not used: leader epochs of partitions do not derive from it.
        """
        decision = self._decide(index, command)
        before, replicas = self.image, self.replicas
        image = replace(replay_all(self.image, decision.events), index=index)
        self.image = image
        replicas.replay(before, decision.events, image)
        if is_due(before.index, index):
            self.digester.begin(image)
        if self._observer is not None:
            self._observer(image, decision.events)
        return encode_result(decision.result)

    def restore(self, image: MetadataImage, replicas: ReplicaIndex | None = None) -> None:
        """Install a snapshot's image, and its ReplicaIndex if given. Calls the ``observer`` callback with no events."""
        self.image, self._replicas = image, replicas or self._replicas
        if self._observer is not None:
            self._observer(image, ())

    def _decide(self, index: int, data: bytes) -> Decision:
        if len(data) > MAX_COMMAND_BYTES:
            return refuse("INVALID_REQUEST", f"a command has at most {MAX_COMMAND_BYTES} bytes")
        try:
            stored = decode_stored(data)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            # Without the decoder's message: results are part of the state, and that message may differ between
            # versions.
            return refuse("INVALID_REQUEST", UNKNOWN_COMMAND)
        command = upgraded(stored)
        if level_of(command.body) > self.image.feature_level:
            return refuse("INVALID_REQUEST", UNKNOWN_COMMAND)  # exactly as a node that does not know it
        try:
            return decide(self.image, index, command, self.replicas)
        except (ArithmeticError, AssertionError, LookupError, TypeError, ValueError) as error:
            # This is a bug, but the same one on every node. A refusal keeps the nodes equal; an exception would stop
            # them all.
            return refuse("UNKNOWN_SERVER_ERROR", f"deciding {released_name(stored)}: {type(error).__name__}")


def _cached_decision(image: MetadataImage, requester: Requester) -> Decision | None:
    broker = current_broker(image, requester.broker_id, requester.broker_epoch)
    if isinstance(broker, Decision):
        # For the requester, a broker that is not registered and one that has registered again are the same.
        refusal = broker.result
        assert isinstance(refusal, Refused)
        return refuse("STALE_BROKER_EPOCH", refusal.message)
    window = image.results.get(requester.broker_id)
    if window is None:
        return None
    if (result := window.results.get(requester.sequence)) is not None:
        return Decision((), decode_result(result))
    if requester.sequence <= window.highest - RESULT_WINDOW:
        return refuse("STALE", f"sequence {requester.sequence} is below the last {RESULT_WINDOW} of this broker")
    return None


def _decide_body(context: DecisionContext, command: Command) -> Decision:
    # Complexity: a flat table with one case for each type of command.
    body = command.body
    if isinstance(body, SecurityCommand):
        return decide_security(context, body, command.proposed_at_ms)
    match body:
        case RegisterBroker():
            return register(context, body)
        case AssignNodeId():
            return assign_node_id(context, body)
        case FenceBroker():
            return fence(context, body)
        case UnfenceBroker():
            return unfence(context, body)
        case DrainBroker():
            return drain(context, body)
        case ReplicasOffline():
            return replicas_offline(context, body)
        case ReplicasReturn():
            return replicas_return(context, body)
        case CreateTopic():
            return refuse_new_topic(context.image, body) or create_topic(context, body)
        case AlterConfigs():
            return with_lowered_retention(context.image, alter_configs(context, body), command.proposed_at_ms)
        case AlterGroupConfigs():
            return alter_group_configs(context, body)
        case DeleteTopic():
            deletion = without_standby_role(context.image, body.topic_id, delete_topic(context, body))
            return with_trashed_topic(context.image, body.topic_id, deletion, command.proposed_at_ms)
        case NoteRemovals():
            return note_removals(context.image, body, command.proposed_at_ms)
        case UndeleteTopic():
            return undelete_topic(context, body)
        case PurgeTrash():
            return purge_trash(context.image, body, command.proposed_at_ms)
        case ExpireTrash():
            return expire_trash(context.image, body)
        case StampTrash():
            return stamp_trash(context.image, body)
        case CreatePartitions():
            return create_partitions(context, body)
        case AlterPartition():
            return alter_partition(context, body)
        case AlterPartitions():
            return alter_partitions(context, body)
        case AllocateProducerIds():
            return _allocate(context, body)
        case AlterPartitionReassignments():
            return alter_reassignments(context, body)
        case MoveReplicas():
            return move_replicas(context, body)
        case ElectLeaders():
            return elect_leaders(context, body)
        case SetDrained():
            return set_drained(context, body)
        case SetDegraded():
            return set_degraded(context, body)
        case SetLevel():
            return set_level(context, body)
        case OpenLevel():
            return open_level(context, body)
        case RetireNode():
            return retire_node(context, body)
        case ReportRemoteStore():
            return report_store(context, body)
        case UpdateRemotePointers():
            return update_pointers(context, body)
        case RestoreRemotePointers():
            return restore_pointers(context, body)
        case NoteRemoteDeletion():
            return note_deletion(context, body)
        case AlterOrigins():
            return alter_origins(context, body)
        case TruncateMirrored():
            return truncate_mirrored(context, body)
        case AlterSite():
            return alter_site(context.image, body)
        case RaiseEpochs():
            return raise_epochs(context.image, body)


def _allocate(context: DecisionContext, body: AllocateProducerIds) -> Decision:
    start = context.image.next_producer_id
    if not 1 <= body.count <= MAX_PRODUCER_ID_BLOCK or start + body.count > MAX_PRODUCER_ID:
        return refuse("INVALID_REQUEST", f"a block has 1 to {MAX_PRODUCER_ID_BLOCK} producer ids, not {body.count}")
    return Decision([ProducerIdsAllocated(start + body.count)], ProducerIdBlock(start, body.count))
