"""The settings of the seed search for one planted bug."""

import msgspec

from .story import Config


class SeedSearch(msgspec.Struct, frozen=True):
    """``seed`` is the first of 0 to 199 that catches the bug, or None, and ``found_by`` names the finding.

    ``median`` is the usual number of seeds of a seed search. A bug that few seeds catch has a ``test`` in place of a
    seed: a directed test that fails with it, however the timing of the product changes.
    """

    nemeses: str
    seed: int | None = None
    found_by: str = ""
    median: float | None = None
    test: str = ""
    workload: str = "queue"
    seconds: float = 20.0
    rate: float = 20.0
    nodes: int = 3
    observers: int = 0
    remote: bool = False
    flush: str = "ack"
    settings: dict[str, int] = {}

    @property
    def is_caught(self) -> bool:
        return self.seed is not None or bool(self.test)

    def config(self, bug: str | None) -> Config:
        """Return the configuration of a run with the bug, or without any."""
        return Config(
            workload=self.workload,
            nemeses=tuple(self.nemeses.split(",")),
            seconds=self.seconds,
            rate=self.rate,
            nodes=self.nodes,
            observers=self.observers,
            remote=self.remote,
            flush=self.flush,
            settings=self.settings,
            bug=bug,
            punctual=False,  # with few kinds there is no variety to lose
        )
