"""Finds bytes that have changed on disk, and replicas that differ from each other."""
