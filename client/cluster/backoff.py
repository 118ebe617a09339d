"""The SDK's exponential backoff between retries."""

from ottla.common.backoff import Backoff as Backoff, exponential_s
from ottla.common.randomness import RandomSource

FIRST_S = 0.02
LONGEST_S = 1.0
JITTER = 0.2


def backoff_s(attempt: int, rng: RandomSource) -> float:
    """Return the seconds to wait after attempt number ``attempt``, counted from 0.

    The pause doubles from 20 ms up to 1 s. It varies by a fifth at random, so that clients that failed together do not
    retry together (KIP-580).
    """
    pause_s = exponential_s(attempt, FIRST_S, LONGEST_S)
    return pause_s * (1 - JITTER + 2 * JITTER * rng.random())
