"""Runs a coroutine in virtual time."""

from tests.simulation.loop import SimulatedLoop


def on_virtual_time(coroutine) -> None:
    loop = SimulatedLoop(0)
    try:
        loop.run_until_complete(coroutine)
    finally:
        loop.close()
