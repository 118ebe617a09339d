"""The transaction coordinator: the producer of each transactional id, and its transaction.

records.py, shard.py and shard.py decide without I/O. coordinator.py writes the decisions to `__transaction_state`, and
markers.py tells the partitions how their transactions ended.
"""
