"""Tools that are used outside a running Streams application: checks, plans, dead letters, rebuilds and resets."""
