"""The decision that creates a topic from the directories of a deleted one. broker/trash/__init__.py has the design."""

from msgspec.structs import replace

from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch

from .commands import CreateTopic, UndeleteTopic
from .decision import Decision, DecisionContext, refuse
from .events import OriginChanged, TopicCreated
from .image import MetadataImage, Partition
from .mirror_decisions import refuse_new_topic
from .topic_decisions import create_topic
from .trash_decisions import ancestor_after, being_undeleted, is_in_trash


def undelete_topic(context: DecisionContext, body: UndeleteTopic) -> Decision:
    """Create the topic with its ancestor. Only replicas that have all committed records are in sync."""
    image = context.image
    if body.topic_id in image.topic_names:
        return create_topic(context, CreateTopic(body.name, body.topic_id, level=body.level))
    if not is_in_trash(image, body.old_id):
        return refuse("POLICY_VIOLATION", "these records have left the trash")
    entry = image.trash[body.old_id]
    old = entry.topic.partitions
    if not len(old) == len(body.holders) == len(body.ends):
        return refuse("INVALID_REQUEST", "the deleted topic had another number of partitions")
    replicas = tuple(each.target for each in old)
    creation = CreateTopic(body.name, body.topic_id, assignments=replicas, configs=body.configs, level=body.level)
    decision = refuse_new_topic(image, creation) or create_topic(context, creation)
    if not decision.events or not isinstance(created := decision.events[0], TopicCreated):
        return decision
    if body.old_id in being_undeleted(image):
        return refuse("POLICY_VIOLATION", f"topic {entry.topic.name!a} is being undeleted under another name")
    in_sync = [
        tuple(it for it in new.isr if it in holders)
        for new, holders in zip(created.topic.partitions, body.holders, strict=True)
    ]
    if not all(in_sync):
        return refuse("REPLICA_NOT_AVAILABLE", "the nodes that have a partition's records are not running")
    # The logs keep their epochs, and so the new leaders need higher ones.
    epoch = max(created.topic.partitions[0].leader_epoch, *(each.leader_epoch + 1 for each in old))
    partitions = tuple(_continued(image, state, isr, epoch) for state, isr in zip(old, in_sync, strict=True))
    origin = ancestor_after(image, entry, body.ends, is_complete=True)
    topic = replace(created.topic, partitions=partitions)
    return Decision([TopicCreated(topic), OriginChanged(body.topic_id, origin)], decision.result)


def _continued(image: MetadataImage, old: Partition, isr: tuple[BrokerId, ...], epoch: int) -> Partition:
    leader = next((member for member in isr if image.brokers[member].willing), isr[0])
    epochs = LeaderEpoch(epoch), PartitionEpoch(epoch)
    return Partition(
        old.target, isr, (), None, leader, *epochs, pinned=old.pinned, has_default_factor=old.has_default_factor
    )
