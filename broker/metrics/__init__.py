"""Metrics and structured logs of a node."""
