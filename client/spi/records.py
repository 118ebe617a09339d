"""Exports what is needed to encode records as a producer does: codecs, size limits, timestamps and partitioners."""

from ..consume.times import parse_time
from ..followed_topics import FollowedTopics
from ..produce.appender import content_size, header_list, header_size, smallest_batch_bytes
from ..produce.encoding import OutgoingColumns, encode_columns
from ..produce.partitioner import Partitioner, partition_for_key
from ..produce.record_placement import MAX_MESSAGE_BYTES
from ..records import TEN_DIGITS, TopicPartitionKey, filter_records, timestamp_error
from ..serializers import ClusterCodec, FunctionCodec, JsonCodec, NeedsCluster, Unframed, codec_for, encoder_for
from ..tables import require_arrow
from ..typed.annotations import TypeExpression, union_classes

__all__ = [
    "FollowedTopics",
    "ClusterCodec",
    "FunctionCodec",
    "JsonCodec",
    "MAX_MESSAGE_BYTES",
    "NeedsCluster",
    "OutgoingColumns",
    "Partitioner",
    "TEN_DIGITS",
    "TopicPartitionKey",
    "TypeExpression",
    "Unframed",
    "codec_for",
    "content_size",
    "encode_columns",
    "encoder_for",
    "filter_records",
    "header_list",
    "header_size",
    "parse_time",
    "partition_for_key",
    "require_arrow",
    "smallest_batch_bytes",
    "timestamp_error",
    "union_classes",
]
