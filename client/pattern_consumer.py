"""The consumer without a group for all topics that match a regular expression."""

import asyncio
from collections.abc import Mapping
from typing import Any, NoReturn

from ottla.log.model import TopicPartition

from .cluster.coordinator import GroupCoordinatorClient
from .cluster.metadata import Cluster
from .consume.options import ConsumerOptions
from .consume.reader import Decoding
from .consume.subscribed import Subscribed
from .errors import ConfigError
from .group.membership import Membership, RebalanceListener, StandaloneMembership
from .group.options import GroupOptions
from .group_consumer import GroupConsumer
from .records import K, V


class PatternConsumer(GroupConsumer[K, V]):
    """A consumer of all partitions of the topics that match a pattern, created by ``Client.consumer`` without a group.

    It reads topics and partitions that are created later from their beginning. It has the methods of a GroupConsumer,
    but cannot commit.
    """

    def __init__(
        self, cluster: Cluster, pattern: str, start: Any, options: ConsumerOptions, decoding: Decoding
    ) -> None:
        def join(_: GroupCoordinatorClient, reader: RebalanceListener) -> Membership:
            return StandaloneMembership(cluster, subscribed, reader)

        subscribed = Subscribed(cluster, (), pattern)
        super().__init__(cluster, subscribed, None, start, options, GroupOptions(auto_commit=False), join, decoding)

    async def commit(self, offsets: Mapping[tuple[str, int], int] | None = None) -> NoReturn:
        """Raise ConfigError, since there is no group."""
        raise _no_group()

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "asyncio.Task[None]":
        """Raise ConfigError, since there is no group."""
        raise _no_group()

    async def committed(self, *keys: tuple[str, int]) -> dict[TopicPartition, int | None]:
        """Raise ConfigError, since there is no group."""
        raise _no_group()


def _no_group() -> ConfigError:
    return ConfigError("this consumer is in no group.", hint="Give it a group, or store the positions yourself.")
