"""Clusters and programs after days and years, and with wrong clocks."""
