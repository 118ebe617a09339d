"""Mirrors: copies of the topics of another cluster at equal offsets. Decision 38 has the design."""
