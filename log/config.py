"""Topic settings that a partition's log uses."""

from functools import cached_property
from typing import Literal

import msgspec

_DAY_MS = 24 * 3600 * 1000
_FOREVER_MS = 2**63 - 1
_RECORD_BYTES_MAX = 2**31 - 9
_LZ4_FAST = 9
"""In Kafka, this level selects the fast compressor, and all others the high compressor."""
RESTORING = "restoring:"
"""The prefix of the config ``restore.backup`` until everything is restored."""

Urgency = Literal["records", "progress", "internal"]
"""How much of a full disk's reserve the appends to a log may use (partition/reserve.py)."""


class LogConfig(msgspec.Struct, frozen=True, dict=True):
    """The settings of one log. Names are Kafka's with underscores for dots; Kafka's -1 ("no limit") is None.

    broker/replication/log_configs.py copies each topic config into the field of the same name. Configs that are not set
    are not copied, so a field's default must equal the default of its config rule.
    """

    segment_bytes: int = 1 << 30
    segment_ms: int = 7 * _DAY_MS  # a segment is rolled this long after its first append
    has_segment_ms: bool = True  # False: nobody has chosen it, so it applies only if ``needs_closed_segments``
    segment_jitter_ms: int = 0  # random part subtracted from segment_ms, so that many logs do not roll at the same time
    segment_index_bytes: int = 10 << 20  # limit of each index of a segment; a full index rolls the segment
    index_interval_bytes: int = 4096
    max_message_bytes: int = 1048588  # limit of a batch as it is stored
    # codec in which the leader stores batches; "producer": the one in which they come
    compression_type: Literal["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"] = "producer"
    compression_gzip_level: int = -1
    compression_lz4_level: int = _LZ4_FAST
    compression_zstd_level: int = 3
    max_decompressed_message_bytes: int = _RECORD_BYTES_MAX  # limit of one record in a compressed batch

    message_timestamp_type: Literal["CreateTime", "LogAppendTime"] = "CreateTime"
    message_timestamp_before_max_ms: int = _FOREVER_MS  # how old a record may be by this node's clock (KIP-937)
    message_timestamp_after_max_ms: int = 3600 * 1000  # how far in the future a record may be

    cleanup_policy: frozenset[Literal["delete", "compact"]] = frozenset({"delete"})
    retention_ms: int | None = None
    retention_bytes: int | None = None  # limit of the whole partition
    # files that left the log are deleted this much later, because readers may still use them
    file_delete_delay_ms: int = 60_000

    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0  # a younger record is not removed by compaction
    # compaction is due for an older record, whatever the dirty ratio (KIP-354)
    max_compaction_lag_ms: int = _FOREVER_MS
    delete_retention_ms: int = _DAY_MS  # how long a tombstone stays after the first cleaning that found it
    # only in a state log: the size from which the active segment is rolled for compaction (cleaning/state_logs.py)
    early_roll_bytes: int | None = None

    flush: Literal["ack", "os"] = "ack"  # "os": a record is acknowledged before it is synced
    flush_messages: int | None = None  # flush at the latest after this many records
    flush_ms: int | None = None  # flush at the latest this long after an append

    is_tiered: bool = False  # the cluster has a remote store, and the topic uses it
    is_copy_disabled: bool = False  # remote.log.copy.disable
    local_retention_ms: int | None = None  # these limit the uploaded segments of a tiered log
    local_retention_bytes: int | None = None

    restore_backup: str = ""  # the backup that is, or was, restored into the topic
    mirror_writer: str = ""  # the only writer of a mirrored topic
    site_refusal: str = ""  # why the cluster's role forbids writes
    site_reason: str = ""  # the same, as a Reason
    confirms_retries: bool = False  # despite that, since the successor gets all its batches
    is_in_drill: bool = False  # its records from before the drill must stay as they are

    urgency: Urgency = "records"

    key_index: bool = False
    key_partitions: int = 0  # with a key index, the number of the topic's partitions, which decides where a key belongs

    confluent_key_schema_validation: bool = False  # every record names a registered schema
    confluent_key_subject_name_strategy: str = "io.confluent.kafka.serializers.subject.TopicNameStrategy"
    confluent_value_schema_validation: bool = False
    confluent_value_subject_name_strategy: str = "io.confluent.kafka.serializers.subject.TopicNameStrategy"

    @cached_property
    def roll_ms(self) -> int:
        """The age at which the active segment is rolled.

        Compaction skips the active segment, so in a compacted log ``max_compaction_lag_ms`` limits this age.
        """
        if not (self.has_segment_ms or self.needs_closed_segments):
            return _FOREVER_MS  # each segment costs an open file
        return min(self.segment_ms, self.max_compaction_lag_ms) if self.compacts else self.segment_ms

    @property
    def needs_closed_segments(self) -> bool:
        """Whether retention, compaction or tiering applies. They work on whole segments."""
        return self.has_retention or self.compacts or self.is_tiered

    @property
    def has_retention(self) -> bool:
        """Whether records are deleted by age or size."""
        return self.deletes and not (self.retention_ms is None and self.retention_bytes is None)

    @property
    def flushes_before_ack(self) -> bool:
        """Whether records are synced before their acknowledgement: ``flush=ack``, or Kafka's ``flush.messages=1``."""
        return self.flush == "ack" or self.flush_messages == 1

    @property
    def compression_level(self) -> int | None:
        """The level for ``compression_type``; None for the codec's default."""
        if self.compression_type == "lz4":
            return None if self.compression_lz4_level == _LZ4_FAST else self.compression_lz4_level
        return {"gzip": self.compression_gzip_level, "zstd": self.compression_zstd_level}.get(self.compression_type)

    @cached_property
    def compacts(self) -> bool:
        return "compact" in self.cleanup_policy

    @cached_property  # read for every produced batch
    def checks_schemas(self) -> bool:
        return self.confluent_key_schema_validation or self.confluent_value_schema_validation

    def checks_schema_of(self, what: str) -> bool:
        """Return whether the "key" or the "value" of each record must have a registered schema."""
        return self.confluent_key_schema_validation if what == "key" else self.confluent_value_schema_validation

    @property
    def is_restoring(self) -> bool:
        """Whether a backup is being restored into the topic, so that it takes no other records."""
        return self.restore_backup.startswith(RESTORING)

    @property
    def uploads(self) -> bool:
        """Whether the leader copies records to the remote store."""
        return self.is_tiered and not self.is_copy_disabled and not self.is_restoring

    @property
    def deletes(self) -> bool:
        return "delete" in self.cleanup_policy
