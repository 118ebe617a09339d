"""The transaction coordinator: the producer of each transactional id, and its transaction.

shard.py decides without I/O. coordinator.py writes the decisions to `__transaction_state` in the format of records.py,
and markers.py sends the commit and abort markers to the partitions.
"""
