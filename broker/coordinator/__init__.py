"""The coordinator runtime, and the coordinators on it: of groups, transactions, share partitions and schemas."""
