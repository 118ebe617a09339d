"""Faults that aim at queues."""

from .nemesis import Nemesis
from .transactions import hold

MESSAGES = ("keep", "kept", "take_jobs", "settle_jobs")
"""The tags of a leader's writes to the share coordinator, the responses to them, and the requests of workers."""


async def held_job(nemesis: Nemesis) -> bool:
    """Delay a message about jobs until others have followed."""
    return await hold(nemesis, nemesis.rng.choice(MESSAGES))
