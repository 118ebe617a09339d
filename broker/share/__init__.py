"""Share partitions: the leader of a partition delivers its records to the members of share groups (KIP-932)."""
