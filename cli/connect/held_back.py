"""Says how much another system keeps for a source, such as the log behind a replication slot."""

import asyncio
from functools import partial
from typing import Any

from ottla.connect.configuration import find_connector, installed_connectors
from ottla.connect.connector import Source
from ottla.connect.tasks.calls import call
from ottla.connect.tasks.ledger import OFFSETS, stored_positions
from ottla.connect.workers.properties import Properties, checked, is_sink, use_of

from ..output import show_bytes, talk
from ..sdk import run_async, with_client

PATIENCE_S = 5.0


def tell_held_back(name: str, properties: Properties, servers: str | None = None, offsets: str = OFFSETS) -> None:
    """Print how much it is, if there is anything. Connectors that are not installed are not asked."""
    use = use_of(properties)
    if is_sink(properties) or use not in installed_connectors():
        return
    own = {key: value for key, value in properties.items() if not key.startswith(("transforms", "predicates"))}
    try:
        kind = find_connector(use)
        if not issubclass(kind, Source) or kind.held_back is Source.held_back:
            return
        source: Any = checked(name, own).make()
        if servers is not None:
            source.stored_positions = with_client(
                servers, partial(stored_positions, name=name, topic=offsets, waits=False)
            )
        size = run_async(_ask(source))
    except Exception as error:  # such as a secret that only the workers have, or one of the driver
        talk(f"What {name} holds back cannot be seen from here: {type(error).__name__}.")
        return
    if size is not None:
        talk(f"The other system keeps {show_bytes(size)} until {name} has read them, or is removed.")


async def _ask(source: Any) -> int | None:
    async with asyncio.timeout(PATIENCE_S):
        found: int | None = await call(source.held_back)
        return found
