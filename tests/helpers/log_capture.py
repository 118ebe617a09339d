"""The pytest plugin that makes pytest's capture of logs safe beside the threads of nodes.

Before each phase of a test, pytest 9.2 iterates over all loggers without their lock. That raises RuntimeError if a
thread imports a module with a new logger meanwhile.
"""

import logging

import pytest
from _pytest.logging import catching_logs


def pytest_configure(config: pytest.Config) -> None:
    def enter_with_lock(self):
        with logging._lock:
            return enter(self)

    enter, patch = catching_logs.__enter__, pytest.MonkeyPatch()
    patch.setattr(catching_logs, "__enter__", enter_with_lock)
    config.add_cleanup(patch.undo)
