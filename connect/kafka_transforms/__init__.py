"""The transforms of Kafka Connect, by their names and with their settings."""

from .chain import chosen_transforms

__all__ = ["chosen_transforms"]
