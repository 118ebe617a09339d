"""A shop that publishes each order through the outbox, and sends its receipt in a task."""
