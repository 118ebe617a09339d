"""What a node's components share: memory and file budgets, executors, background tasks, and the environment."""
