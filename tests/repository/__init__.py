"""Checks of the repository itself: its build, packaging, conventions and tiers."""
