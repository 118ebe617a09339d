"""Mirrors: copies of the topics of another cluster at equal offsets. docs/internals/mirrors.md has the design."""
