"""Searches for faults with fresh seeds: ``make soak``. __main__.py describes how."""
