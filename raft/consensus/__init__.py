"""Raft itself: elections, the replicated log, snapshots and the write-ahead log on disk."""
