"""Tools for an application between its runs: checks, plans, dead letters and resets."""
