"""The transactional outbox: records that an application writes in its own database transaction (decision 0033)."""
