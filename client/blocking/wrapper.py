"""The base class of the blocking SDK's objects, and its admin client."""

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

from .. import admin as _admin
from ..consume.reader import Decode
from ..records import ConsumerRecord
from .threads import LoopThread, blocking

T = TypeVar("T")

AHEAD_MAX = 100
"""The number of records that are fetched from the event loop's thread at a time."""


def decode_records(
    decode: Decode, records: Sequence[ConsumerRecord[Any, Any]]
) -> tuple[list[ConsumerRecord[Any, Any] | None], Exception | None]:
    """Decode records in the calling thread, up to the first error. Returns the decoded records and that error."""
    result: list[ConsumerRecord[Any, Any] | None] = []
    for record in records:
        try:
            result.append(decode(record))
        except Exception as error:
            return result, error
    return result, None


class BlockingWrapper:
    """A blocking wrapper of an object of the asyncio SDK, ``_inner``, which lives in the thread of ``_background``."""

    def __init__(self, inner: Any, background: LoopThread) -> None:
        self._inner = inner
        self._background = background
        background.mirrors.add(self)

    def _move_to(self, inner: Any, background: LoopThread) -> None:
        """Continue with another object and thread, in a forked process."""
        BlockingWrapper.__init__(self, inner, background)

    def _after_fork(self) -> None:
        """Called in a forked process, which must not get the records that the parent has fetched."""

    def _before_exit(self) -> None:
        """Called when the program ends while the client is open."""

    def _before_stop(self) -> None:
        """Called in the event loop when it stops. Its tasks are then cancelled."""

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._background.run(lambda: self._inner.__aexit__(kind, error, trace))

    def _slices(self, iterator: AsyncIterator[T], count: int, found: "deque[T] | None" = None) -> Iterator[T]:
        """Iterate over an async generator, fetching ``count`` items at a time.

        The generator must yield them without long waits. ``found`` is the queue for items that were not returned yet.
        """
        here: deque[T] = deque() if found is None else found

        async def some() -> BaseException | None:
            try:
                while len(here) < count:
                    here.append(await anext(iterator))
            except (StopAsyncIteration, Exception) as error:
                return error
            return None

        try:
            while True:
                end = self._background.run(some)
                while here:
                    yield here.popleft()
                if isinstance(end, StopAsyncIteration):
                    return
                if end is not None:
                    raise end
        finally:
            self._background.clean_up(iterator.aclose)  # type: ignore[attr-defined]


# --- admin client -----------------------------------------------------------------------------------------------------


class Admin(BlockingWrapper):
    """The blocking version of ``ottla.client.Admin``."""

    create_topic = blocking(_admin.Admin.create_topic)
    validate_topic = blocking(_admin.Admin.validate_topic)
    delete_topic = blocking(_admin.Admin.delete_topic)
    grow_topic = blocking(_admin.Admin.grow_topic)
    alter_topic_config = blocking(_admin.Admin.alter_topic_config)
    alter_broker_config = blocking(_admin.Admin.alter_broker_config)
    topic_config = blocking(_admin.Admin.topic_config)
    broker_config = blocking(_admin.Admin.broker_config)
    list_topics = blocking(_admin.Admin.list_topics)
    describe_topic = blocking(_admin.Admin.describe_topic)
    delete_records = blocking(_admin.Admin.delete_records)
    scrub_topic = blocking(_admin.Admin.scrub_topic)
    offsets_for_time = blocking(_admin.Admin.offsets_for_time)
    list_groups = blocking(_admin.Admin.list_groups)
    describe_group = blocking(_admin.Admin.describe_group)
    delete_group = blocking(_admin.Admin.delete_group)
    set_offsets = blocking(_admin.Admin.set_offsets)
    delete_offsets = blocking(_admin.Admin.delete_offsets)
    move_partitions = blocking(_admin.Admin.move_partitions)
    unpin_partitions = blocking(_admin.Admin.unpin_partitions)
    add_replicas = blocking(_admin.Admin.add_replicas)
    move_to_directories = blocking(_admin.Admin.move_to_directories)
    log_directories = blocking(_admin.Admin.log_directories)
    elect_leaders = blocking(_admin.Admin.elect_leaders)
    drain_node = blocking(_admin.Admin.drain_node)
    undrain_node = blocking(_admin.Admin.undrain_node)
    finalize_upgrade = blocking(_admin.Admin.finalize_upgrade)
    retire_node = blocking(_admin.Admin.retire_node)
    describe_queue = blocking(_admin.Admin.describe_queue)
    set_queue = blocking(_admin.Admin.set_queue)
    pause_queue = blocking(_admin.Admin.pause_queue)
    group_config = blocking(_admin.Admin.group_config)
    list_transactions = blocking(_admin.Admin.list_transactions)
    abort_transaction = blocking(_admin.Admin.abort_transaction)
    list_hanging_transactions = blocking(_admin.Admin.list_hanging_transactions)
    abort_hanging_transaction = blocking(_admin.Admin.abort_hanging_transaction)
    replica_states = blocking(_admin.Admin.replica_states)
    describe_cluster = blocking(_admin.Admin.describe_cluster)
    security_mode = blocking(_admin.Admin.security_mode)
    set_security_mode = blocking(_admin.Admin.set_security_mode)
    list_refusals = blocking(_admin.Admin.list_refusals)
    add_token = blocking(_admin.Admin.add_token)
    list_tokens = blocking(_admin.Admin.list_tokens)
    remove_token = blocking(_admin.Admin.remove_token)
    set_quota = blocking(_admin.Admin.set_quota)
    list_quotas = blocking(_admin.Admin.list_quotas)
    add_user = blocking(_admin.Admin.add_user)
    change_user = blocking(_admin.Admin.change_user)
    remove_user = blocking(_admin.Admin.remove_user)
    list_users = blocking(_admin.Admin.list_users)
    grant = blocking(_admin.Admin.grant)
    revoke = blocking(_admin.Admin.revoke)
    list_acls = blocking(_admin.Admin.list_acls)
    test_acl = blocking(_admin.Admin.test_acl)
