"""The key index of partitions, from which leaders find the records of a key."""
