"""Random programs, each run in several ways and compared with a plain computation over all its input."""
