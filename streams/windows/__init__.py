"""Windowed aggregation: the records of each key in a span of time, or a number of records."""
