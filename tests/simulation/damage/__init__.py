"""The matrix of damage: every kind of file of one node, harmed in every way (docs/internals/simulation.md)."""
