"""Changes a random application while it runs on a simulated node, and compares its results with a model."""
