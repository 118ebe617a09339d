"""Finishes the batch of another relay that has stopped. Only that relay's position says whether the batch was sent."""

from contextlib import suppress

from ottla.client import Client, Fenced, NotAuthorized, TransactionAborted
from ottla.client.spi.transactions import fencing_transaction

from ...tasks.encoding import unit_key
from ...tasks.source.offset_store import records_in_group, stored_positions, write_positions
from ...tasks.source.other_groups import SUFFIX, has_left, positions_elsewhere
from .batches import BatchClaim, OutboxTable, Unavailable


async def take_over(client: Client, table: OutboxTable, claim: BatchClaim, own_group: tuple[str, str]) -> None:
    """Fence the relay of ``claim``, and delete or release its batch. Raises Unavailable."""
    try:
        name, offsets = await _located(client, claim.relay, own_group)
        await stored_positions(client, name, offsets, waits=False)  # without this permission, fencing would only harm
        with suppress(Fenced, TransactionAborted):  # it has started again, and finishes the batch itself
            await _finish(client, table, claim, name, offsets)
    except NotAuthorized as error:
        raise Unavailable(
            f"the relay {claim.relay} to finish its batch, or the permission to do so: {error}"
        ) from error


async def _finish(client: Client, table: OutboxTable, claim: BatchClaim, name: str, offsets: str) -> None:
    async with fencing_transaction(client, claim.relay) as transaction:
        positions = await stored_positions(client, name, offsets)
        if is_moved := has_left(name, await records_in_group(client, name, offsets)):
            positions = [each async for _, found in positions_elsewhere(client, name, offsets) for each in found]
        if await table.claimed() != claim:  # its position may be that of a later batch
            return
        if claim.sent not in positions and not is_moved:
            await write_positions(client, transaction, name, {unit_key(name, ""): claim.withdrawn}, offsets)
    await (table.delete if claim.sent in positions else table.release)(claim.batch)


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
