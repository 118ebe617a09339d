"""The commands `ottla produce`, `consume`, `get`, `bench`, `queue put` and `queue work`."""
