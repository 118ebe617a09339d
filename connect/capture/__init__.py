"""The topics of captured tables: their configs, their owners, and the definitions of their tables."""
