"""Short random histories of whole simulated nodes, for rules that no single part of a node keeps."""

from typing import Any

from tests.simulation.world import Story, Violation, free_silently, simulate


def live(seed: int, story: Story, **options: Any) -> None:
    """Run a story, and raise its failure as a Violation. ``options`` are those of ``simulate``."""
    error = simulate(seed, story, **options).error
    failure = None if error is None else str(error) if isinstance(error, Violation) else repr(error)
    del error
    free_silently()
    if failure is not None:
        raise Violation(failure)
