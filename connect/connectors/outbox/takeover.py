"""Finishes the batch of another relay that has stopped. Only that relay's position says whether the batch was sent."""

from contextlib import suppress
from typing import Any

from ottla.client import Client, Fenced, NotAuthorized, TransactionAborted
from ottla.client.spi.transactions import fencing_transaction

from ...connector import RelaySource
from ...tasks.encoding import unit_key
from ...tasks.source.offset_store import records_in_group, stored_positions, write_positions
from ...tasks.source.other_groups import SUFFIX, has_left, positions_elsewhere
from .batches import OutboxTable, Unavailable
from .claims import BatchClaim


async def take_over(client: Client, table: OutboxTable, claim: BatchClaim, own_group: tuple[str, str]) -> bool:
    """Fence the relay of ``claim``, and return whether it has sent its batch. If not, release that."""
    try:
        name, offsets = await _located(client, claim.relay, own_group)
        await stored_positions(client, name, offsets, waits=False)  # without this permission, fencing would only harm
        with suppress(Fenced, TransactionAborted):  # it has started again, and finishes the batch itself
            return await _finish(client, table, claim, name, offsets)
    except NotAuthorized as error:
        raise Unavailable(
            f"the relay {claim.relay} to finish its batch, or the permission to do so: {error}"
        ) from error
    return False


async def _finish(client: Client, table: OutboxTable, claim: BatchClaim, name: str, offsets: str) -> bool:
    async with fencing_transaction(client, claim.relay) as transaction:
        positions, is_moved = await _positions(client, name, offsets)
        if await table.head() != claim:  # its position may be that of a later batch
            return False
        if claim.sent not in positions and not is_moved:
            await write_positions(client, transaction, name, {unit_key(name, ""): claim.withdrawn}, offsets)
    if claim.sent not in positions:
        await table.release(claim)
    return claim.sent in positions


async def positions_of(client: Client, relay: str, own: RelaySource) -> list[Any]:
    """Return the stored positions of the relay with this transactional id. Raises Unavailable."""
    if relay == own.transactional_id:
        return await stored_positions(client, own.connector_name, own.worker_group[1])
    try:
        return (await _positions(client, *await _located(client, relay, own.worker_group)))[0]
    except NotAuthorized as error:
        raise Unavailable(f"the permission to read the position of the relay {relay}: {error}") from error


async def _positions(client: Client, name: str, offsets: str) -> tuple[list[Any], bool]:
    """Return a relay's positions, and whether it has moved to another worker group."""
    if has_left(name, await records_in_group(client, name, offsets)):
        return [each async for _, found in positions_elsewhere(client, name, offsets) for each in found], True
    return await stored_positions(client, name, offsets), False


async def _located(client: Client, relay: str, own_group: tuple[str, str]) -> tuple[str, str]:
    """Return the name and the offsets topic of the relay with the transactional id GROUP-NAME."""
    topics = [each.name for each in await client.admin.list_topics(current=True) if each.name.endswith(SUFFIX)]
    groups = {topic.removesuffix(SUFFIX): topic for topic in topics} | dict([own_group])
    found = [(relay[len(group) + 1 :], topic) for group, topic in groups.items() if relay.startswith(f"{group}-")]
    if len(found) > 1:  # both names may have hyphens
        found = [each for each in found if await records_in_group(client, *each)]
    if len(found) != 1:
        raise Unavailable(f"the relay {relay} to finish its batch. Its offsets topic was not found, so start it again")
    return found[0]
