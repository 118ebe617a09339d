"""Faults that stay on for minutes, while the cluster is judged. docs/internals/simulation.md has the rules."""
