"""Names of a segment's files, as in Kafka."""

from ..model import Offset

LOG_SUFFIX = ".log"
INDEX_SUFFIX = ".index"
TIME_INDEX_SUFFIX = ".timeindex"
TXN_INDEX_SUFFIX = ".txnindex"
TXN_CRC_SUFFIX = ".txncrc"
CLEANED, SWAP, DELETED = ".cleaned", ".swap", ".deleted"
"""Suffixes of files that are being written, that are about to replace others, and that have left the log."""


def segment_name(base_offset: Offset, suffix: str = LOG_SUFFIX) -> str:
    """Return the name of a segment's file. The offset has 20 digits, so that names sort like offsets."""
    return f"{base_offset:020d}{suffix}"
