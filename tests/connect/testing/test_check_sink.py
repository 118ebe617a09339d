"""``check_sink`` passes a right sink of each strategy, and finds each ordinary bug in one."""

import asyncio

import pytest

from ottla.connect import Record, Sink, Strategy
from ottla.connect.testing import check_sink

VALUES = [b"%d" % number for number in range(6)]


async def check(strategy, bug="", **more):
    rows, checkpoints = {}, {}

    class Listing(Sink):
        checkpoint_strategy = strategy

        async def load_checkpoints(self, partitions):
            return [] if bug == "loads nothing" else list(checkpoints.values())

        async def write(self, batch):
            if bug != "has no transaction":
                list(batch)
            if bug == "ignores an empty batch" and not batch:
                return
            for update in batch.checkpoints if strategy is Strategy.STORED_CHECKPOINT else ():
                if bug not in ("does not check", "loads nothing"):
                    update.check(checkpoints.get(update.new.key))
                checkpoints[update.new.key] = update.new
                if bug == "stores one checkpoint":
                    break
            if bug == "is not atomic":
                await asyncio.sleep(0)
            kept = {"stores nothing": [], "stores the first": batch[:1], "stores the last": batch[-1:]}
            for record in kept.get(bug, batch):
                keys = {Strategy.STORED_CHECKPOINT: len(rows), Strategy.RECORD_IDS: batch.record_id(record)}
                rows.setdefault(
                    record.offset if bug == "uses offsets" else keys.get(strategy, record.value), record.value
                )

    async def read():
        found = list(rows.values())
        rows.clear(), checkpoints.clear()
        return found

    return await check_sink(Listing, [Record("t", value) for value in VALUES], read, every=7, **more)


@pytest.mark.parametrize("strategy", [None, *Strategy])
async def test_a_right_sink_passes(strategy):
    assert await check(strategy) == VALUES


@pytest.mark.parametrize(
    ("strategy", "bug", "message"),
    [
        (None, "stores nothing", "stored no record"),
        (Strategy.STORED_CHECKPOINT, "loads nothing", "killed"),
        (Strategy.STORED_CHECKPOINT, "does not check", "an old task woke up"),
        (Strategy.STORED_CHECKPOINT, "is not atomic", "killed within a write"),
        (Strategy.STORED_CHECKPOINT, "ignores an empty batch", "batch without records"),
        (Strategy.STORED_CHECKPOINT, "has no transaction", "not rolled back"),
        (Strategy.STORED_CHECKPOINT, "stores one checkpoint", "two partitions"),
        (Strategy.RECORD_IDS, "uses offsets", "was recreated"),
    ],
)
async def test_a_bug_is_found(strategy, bug, message):
    with pytest.raises(AssertionError, match=message):
        await check(strategy, bug)


@pytest.mark.parametrize("bug", ["stores the first", "stores the last"])
async def test_a_sink_that_loses_some_records_is_found(bug):
    with pytest.raises(AssertionError, match="without a failure"):
        await check(None, bug, expected=VALUES)
    with pytest.warns(UserWarning, match="have not changed the destination"):
        await check(None, bug)
