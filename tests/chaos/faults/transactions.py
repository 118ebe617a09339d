"""Faults that aim at transactions."""

from .nemesis import Nemesis

MESSAGES = ("end_transaction", "produce", "join", "joined", "markers")
"""The tags of the end of a transaction, records, a partition to add, the answer to that, and markers to write."""
LATE_S = (0.2, 1.0, 3.0, 10.0, 40.0)
"""The first delays often reach into the next transaction.

A node gives a silent connection up after 45 s, so that longer delays would have no effect.
"""
CATCH_S = 3.0


async def held_request(nemesis: Nemesis) -> bool:
    """Delay a message. Its sender loses the connection and continues, and the message arrives later."""
    return await hold(nemesis, nemesis.rng.choice(MESSAGES))


async def hold(nemesis: Nemesis, message: str) -> bool:
    """Delay a message of this kind."""
    late_s = nemesis.rng.choice(LATE_S) * nemesis.rng.uniform(0.5, 1)
    done = await nemesis.arena.hold_request(message, late_s, within_s=CATCH_S)
    await nemesis.wait(0, 2)
    return done


async def last_epochs(nemesis: Nemesis) -> bool:
    """Use up nearly all epochs of some producer ids, as if producers had taken over their transactional ids often."""
    done = await nemesis.arena.use_up_epochs(nemesis.rng)
    await nemesis.wait(0.5, 4)
    return done
