"""The tasks of tiered storage on a node: uploads, retention, and the replicas that begin at the remote end."""
