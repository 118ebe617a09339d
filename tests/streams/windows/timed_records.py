"""Sends records with timestamps, and reads the results of windows."""

from ottla.streams.testing import BEGAN_MS

PAST_MS = BEGAN_MS - 70 * 86_400_000
"""A multiple of all window sizes here."""


def send(world, *records, topic="in"):
    """Send records as tuples of milliseconds since PAST_MS, key and value."""
    for time, key, value in records:
        world.send(topic, value, key=key, timestamp_ms=PAST_MS + time)


def seen(world, topic):
    """Return the key, value, start, end and timestamp of each result."""
    return [
        (record.key, record.value, *(time - PAST_MS for time in (*record.window, record.timestamp_ms)))
        for record in world.records(topic)
    ]
