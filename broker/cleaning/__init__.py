"""Deletes expired segments and removed replicas, and compacts logs."""
