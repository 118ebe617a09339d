"""The asyncio client SDK: producers, consumers and administration.

    async with ottla.client.connect("127.0.0.1:7080") as client: ...

Modules are loaded when their names are first used, so that commands that only need an error's code start quickly.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from ottla.common import compiled as _compiled  # noqa: F401  # installs the import hook before the codec is imported

if TYPE_CHECKING:
    from ottla.common.figures import Figure
    from ottla.protocol.error_codes import ErrorCode
    from ottla.protocol.group_admin import ListedGroup
    from ottla.protocol.progress import Progress
    from ottla.protocol.saved_offsets import OffsetsUndo
    from ottla.protocol.security.requests import AclEntry, UserDescription

    from .admin import Admin, ClusterDescription, NodeDescription, PartitionDescription, TopicDescription
    from .administration.group_descriptions import (
        GroupDescription,
        GroupList,
        GroupMember,
        GroupPartition,
        OffsetChange,
        ProgressList,
    )
    from .administration.schemas import SchemaIncompatible, SchemaInvalid, SchemaNotFound
    from .administration.security_admin import AclDecision
    from .client import Client, connect
    from .cluster.connection import ConnectionLost
    from .cluster.tasks import CallbackFailed
    from .consume.missed_tombstones import TombstonesMissed
    from .consume.options import ConsumerOptions, LogTruncated, NotAssigned
    from .consume.reader import BadInterceptor
    from .consume.single_reader import ConsumerBusy
    from .consumer import Consumer
    from .errors import (
        AuthenticationFailed,
        BufferFull,
        CommitUnknown,
        ConfigError,
        Conflict,
        ConnectFailed,
        CorruptBatchError,
        DeliveryFailed,
        DeliveryTimeout,
        Fenced,
        LockLost,
        NotAuthorized,
        NotEnoughReplicas,
        OttlaError,
        Reason,
        RecordTooLarge,
        RequestFailed,
        TopicExists,
        TopicNotFound,
        TransactionAborted,
    )
    from .group.commits import CommitFailed
    from .group.options import GroupOptions
    from .group_consumer import GroupConsumer
    from .keys import NEW
    from .outbox.writer import Outbox
    from .pattern_consumer import PatternConsumer
    from .produce.encoding import OutgoingRecord
    from .produce.options import ProducerOptions
    from .produce.partitioner import murmur2, partition_for_key
    from .producer import Producer, RecordMetadata
    from .queue.job import Job
    from .queue.queue import Queue
    from .records import ConsumerRecord, RecordColumns
    from .runtime.retries import Reject, Retry
    from .schedule import Schedule
    from .schemas.avro_types import Digits
    from .schemas.kinds import Avro, Json, Protobuf
    from .serializers import Codec, UndecodableRecord, UnencodableRecord
    from .tables.table import Table as Table
    from .transaction import Transaction

__all__ = [
    "NEW",
    "AclDecision",
    "AclEntry",
    "Admin",
    "AuthenticationFailed",
    "Avro",
    "BadInterceptor",
    "BufferFull",
    "CallbackFailed",
    "Client",
    "ClusterDescription",
    "Codec",
    "CommitFailed",
    "CommitUnknown",
    "ConfigError",
    "Conflict",
    "ConnectFailed",
    "ConnectionLost",
    "Consumer",
    "ConsumerBusy",
    "ConsumerOptions",
    "ConsumerRecord",
    "CorruptBatchError",
    "DeliveryFailed",
    "DeliveryTimeout",
    "Digits",
    "ErrorCode",
    "Fenced",
    "Figure",
    "GroupConsumer",
    "GroupDescription",
    "GroupList",
    "Progress",
    "ProgressList",
    "GroupMember",
    "GroupOptions",
    "GroupPartition",
    "Job",
    "Json",
    "ListedGroup",
    "LockLost",
    "LogTruncated",
    "NodeDescription",
    "NotAssigned",
    "NotAuthorized",
    "NotEnoughReplicas",
    "OffsetChange",
    "OffsetsUndo",
    "OttlaError",
    "Outbox",
    "OutgoingRecord",
    "PartitionDescription",
    "PatternConsumer",
    "Producer",
    "ProducerOptions",
    "Protobuf",
    "Queue",
    "RecordColumns",
    "RecordMetadata",
    "Reason",
    "RecordTooLarge",
    "Reject",
    "RequestFailed",
    "Retry",
    "Schedule",
    "SchemaIncompatible",
    "SchemaInvalid",
    "SchemaNotFound",
    "TopicDescription",
    "TombstonesMissed",
    "TopicExists",
    "TopicNotFound",
    "Transaction",
    "TransactionAborted",
    "UndecodableRecord",
    "UnencodableRecord",
    "UserDescription",
    "connect",
    "murmur2",
    "partition_for_key",
]

_MODULES = {
    "AclDecision": "ottla.client.administration.security_admin",
    "AclEntry": "ottla.protocol.security.requests",
    "Admin": "ottla.client.admin",
    "Avro": "ottla.client.schemas.kinds",
    "BadInterceptor": "ottla.client.consume.reader",
    "CallbackFailed": "ottla.client.cluster.tasks",
    "Client": "ottla.client.client",
    "ClusterDescription": "ottla.client.admin",
    "Codec": "ottla.client.serializers",
    "CommitFailed": "ottla.client.group.commits",
    "ConnectionLost": "ottla.client.cluster.connection",
    "Consumer": "ottla.client.consumer",
    "ConsumerBusy": "ottla.client.consume.single_reader",
    "ConsumerOptions": "ottla.client.consume.options",
    "ConsumerRecord": "ottla.client.records",
    "Digits": "ottla.client.schemas.avro_types",
    "ErrorCode": "ottla.protocol.error_codes",
    "GroupConsumer": "ottla.client.group_consumer",
    "GroupDescription": "ottla.client.administration.group_descriptions",
    "GroupList": "ottla.client.administration.group_descriptions",
    "GroupMember": "ottla.client.administration.group_descriptions",
    "GroupPartition": "ottla.client.administration.group_descriptions",
    "OffsetChange": "ottla.client.administration.group_descriptions",
    "OffsetsUndo": "ottla.protocol.saved_offsets",
    "PatternConsumer": "ottla.client.pattern_consumer",
    "GroupOptions": "ottla.client.group.options",
    "Figure": "ottla.common.figures",
    "Progress": "ottla.protocol.progress",
    "ProgressList": "ottla.client.administration.group_descriptions",
    "ListedGroup": "ottla.protocol.group_admin",
    "TombstonesMissed": "ottla.client.consume.missed_tombstones",
    "LogTruncated": "ottla.client.consume.options",
    "NEW": "ottla.client.keys",
    "NodeDescription": "ottla.client.admin",
    "NotAssigned": "ottla.client.consume.options",
    "Outbox": "ottla.client.outbox.writer",
    "OutgoingRecord": "ottla.client.produce.encoding",
    "PartitionDescription": "ottla.client.admin",
    "Producer": "ottla.client.producer",
    "ProducerOptions": "ottla.client.produce.options",
    "RecordColumns": "ottla.client.records",
    "Retry": "ottla.client.runtime.retries",
    "Reject": "ottla.client.runtime.retries",
    "Queue": "ottla.client.queue.queue",
    "Schedule": "ottla.client.schedule",
    "Job": "ottla.client.queue.job",
    "Json": "ottla.client.schemas.kinds",
    "Protobuf": "ottla.client.schemas.kinds",
    "SchemaIncompatible": "ottla.client.administration.schemas",
    "SchemaInvalid": "ottla.client.administration.schemas",
    "SchemaNotFound": "ottla.client.administration.schemas",
    "RecordMetadata": "ottla.client.producer",
    "TopicDescription": "ottla.client.admin",
    "Transaction": "ottla.client.transaction",
    "UndecodableRecord": "ottla.client.serializers",
    "UnencodableRecord": "ottla.client.serializers",
    "UserDescription": "ottla.protocol.security.requests",
    "connect": "ottla.client.client",
    "murmur2": "ottla.client.produce.partitioner",
    "partition_for_key": "ottla.client.produce.partitioner",
}
"""The module of each public name. All other names are in ``errors``."""


def __getattr__(name: str) -> Any:
    if name == "Table":  # it is not in __all__, since it needs an extra
        import_module("ottla.client.tables").require_arrow()
        return import_module("ottla.client.tables.table").Table
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(_MODULES.get(name, "ottla.client.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
