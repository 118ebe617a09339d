"""Measures a node's disks, and moves replicas between its log directories."""
