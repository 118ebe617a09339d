"""The disk behind interfaces, so that tests can replace it."""
