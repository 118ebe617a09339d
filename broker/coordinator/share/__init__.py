"""The share coordinator, which stores the state of share partitions in `__share_group_state` (KIP-932)."""
