"""Lookups by time in a log that was restored from the store."""

import contextlib

from ottla.protocol.offsets import MAX_TIME

from .patches import EPOCH_S
from .restoring import Abort, back_up, restore_into, run_new
from .tiered import Tiered, run_tiered


def test_an_aborted_record_that_a_restore_has_left_out_is_not_the_newest() -> None:
    objects, later_ms = {}, int(EPOCH_S + 1_000) * 1000

    async def old(t: Tiered) -> None:
        await t.write(30, [None] * 15 + [later_ms])
        await t.until_offloaded()
        with contextlib.suppress(Abort):
            async with t.client.transaction("writer") as transaction:
                await transaction.send("t", b"aborted", timestamp_ms=later_ms + 2)
                raise Abort
        await t.write(1)
        await back_up(t)
        objects.update(t.store.objects)

    async def new(t: Tiered) -> None:
        await restore_into(t)
        assert await t.offset(MAX_TIME) == 15
        await t.write(1, [later_ms + 1])
        assert await t.offset(MAX_TIME) == max(t.written)

    run_tiered(old)
    run_new(new, objects)
