"""A node that ended while it got the quorum's log, but had no vote yet, starts again as an observer."""

import asyncio
import time
from unittest.mock import patch

import pytest

from ottla.broker.node import Node
from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


def test_a_learner_that_nobody_teaches_any_more_starts_again() -> None:
    started: list[tuple[Node, asyncio.AbstractEventLoop]] = []

    class Noted(Node):
        async def start(self) -> None:
            started.append((self, asyncio.get_running_loop()))
            await super().start()

    async def learn(node: Node) -> bool:
        """Make an observer a learner, as a controller does that then finds a better one."""
        assert node.components is not None
        quorum_role = node.components.quorum
        if quorum_role.takes_part:
            return False
        quorum_role.wanted(takes_part=True)
        while not quorum_role.takes_part:
            await asyncio.sleep(0)
        return True

    with patch("ottla.broker.node.Node", Noted), cluster(nodes=4) as running:
        with sync.connect(running) as client:
            client.admin.alter_broker_config(None, {"quorum.voters": "3"})
        learner = None
        while learner is None:  # until one of the four has lost its vote
            for node, loop in list(started):
                if asyncio.run_coroutine_threadsafe(learn(node), loop).result(30):
                    assert node.components is not None
                    learner = node.components.node_id
                    running.kill(learner)
                    break
            else:
                time.sleep(0.05)
        running.start(learner)
