"""Share groups (KIP-932), whose members work on the same partitions and acknowledge records individually."""
