"""The tasks of tiered storage on a node: uploads, retention, and restarting replicas after the uploaded records."""
