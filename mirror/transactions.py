"""Ends the transactions of a cluster whose logs a mirror is about to copy for the last time, or to truncate."""

from collections.abc import Collection

from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.client.produce.transactional_id import time_out
from ottla.protocol.error_codes import ErrorCode


async def abort_transactions(client: Client, topics: Collection[str] | None = None) -> list[str]:
    """Abort a cluster's open transactions, or those that write to ``topics``. Returns their ids. Raises OttlaError."""
    aborted = []
    for each in (await client.admin.list_transactions()).transactions:
        if each.state == "Ongoing" and (topics is None or any(name in topics for name, _ in each.partitions)):
            try:
                await time_out(client.cluster, each)
                aborted.append(each.transactional_id)
            except OttlaError as error:
                if error.code != ErrorCode.INVALID_TXN_STATE.stable_code:  # otherwise it has just ended
                    raise
    return aborted


async def has_transactions(client: Client) -> bool:
    """Return whether a transaction may be open, or lack some of its markers. Raises OttlaError."""
    listed = await client.admin.list_transactions()
    return bool(listed.unanswered) or any(it.state.startswith(("Ongoing", "Prepare")) for it in listed.transactions)
