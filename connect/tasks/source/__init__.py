"""Runs sources: their transactions and positions."""
