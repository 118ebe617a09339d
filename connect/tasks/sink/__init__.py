"""Runs sinks: their consumer groups, checkpoints and failed batches."""
