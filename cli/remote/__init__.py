"""`ottla remote`: the remote store of tiered topics."""
