"""The worker registry: a compacted topic in which the workers of an application describe themselves."""
