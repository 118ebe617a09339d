"""The runtime of a worker: engines, tasks, their assignment, and watermarks."""
