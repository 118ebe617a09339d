"""Tiered storage: the parts of logs in an object store, their format, and their reader."""
