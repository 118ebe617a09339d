"""Manages a source's replication slot and, unless an administrator has created one, its publication.

A publication whose comment names the connector is the source's own, and so is the slot of the same name. The source
changes no other publication, and takes no slot that another source is known to have.
"""

import asyncio
import logging
import re
import zlib
from collections.abc import Collection, Mapping
from typing import NamedTuple

from psycopg import sql

from ottla.client import ConfigError, OttlaError

from ...tasks.source.resolution import PositionStop
from .connection import SourceConnection
from .messages import as_lsn, position_of
from .position import NEW_COPY, SlotIdentity
from .replication import Replication, Server
from .selection import Publication, SourceTable

log = logging.getLogger("ottla.connect")

FREE_S = 5.0
SHARED = "ottla"
"""The default name of the slot and the publication. The source that creates this publication has both."""
COMMENT = "Maintained by Ottla for the source "
OPERATIONS = "insert", "update", "delete", "truncate"


def named_slot(connector: str) -> str:
    """Return the name of a connector's own slot, which it uses if the default slot ``ottla`` is taken."""
    if re.fullmatch(r"[a-z0-9_]{0,57}", connector):
        return f"{SHARED}_{connector}" if connector else SHARED
    return f"{SHARED}_{re.sub(r'[^a-z0-9]', '_', connector.lower())[:48]}_{zlib.crc32(connector.encode()):08x}"


# --- the publication -------------------------------------------------------------------------------------------------


async def read_publication(session: SourceConnection, name: str, comment: str) -> Publication:
    """Describe a publication. It ``is_ours`` if it does not exist yet, or is owned by this user and has ``comment``."""
    described = await session.row(
        "SELECT to_jsonb(p), obj_description(oid, 'pg_publication'), pg_has_role(pubowner, 'USAGE'), "
        "xmin::text::int8 "
        "FROM pg_publication p WHERE pubname = %s",
        name,
    )
    is_18 = session.version >= 180_000
    if described is None:
        return Publication(name, is_ours=True, has_generated=is_18)
    row, has, is_owned, version = described
    is_ours = is_owned and has == comment
    omitted = tuple(operation for operation in OPERATIONS if not row[f"pub{operation}"])
    return Publication(
        name,
        is_ours,
        exists=True,
        comment=has,
        is_via_root=row["pubviaroot"],
        has_generated=row.get("pubgencols") == "s",
        omitted=omitted,
        version=version,
    )


async def own_publication(session: SourceConnection, comment: str) -> str | None:
    """Return the name of the newest publication that ``comment`` marks as the source's own, or None."""
    statement = "SELECT pubname FROM pg_publication WHERE obj_description(oid, 'pg_publication') = %s ORDER BY oid DESC"
    name: str | None = await session.value(statement, comment)
    return name


async def mark_publication(session: SourceConnection, name: str, comment: str, *, creates: bool) -> None:
    """Set the ``comment`` that marks a publication as the source's own. With ``creates``, create it first.

    Creation must run in a transaction, so that the publication never exists without its comment.
    """
    publication = sql.Identifier(name)
    if creates:
        await session.execute(sql.SQL("CREATE PUBLICATION {}").format(publication))
    if session.version >= 180_000:  # otherwise a generated column makes UPDATE fail under REPLICA IDENTITY FULL
        command = sql.SQL("ALTER PUBLICATION {} SET (publish_generated_columns = stored)")
        await session.execute(command.format(publication))
    await session.execute(sql.SQL("COMMENT ON PUBLICATION {} IS {}").format(publication, comment))


async def publish(
    session: SourceConnection, name: str, tables: Mapping[str, SourceTable], kept: Collection[int]
) -> bool:
    """Add ``tables`` to the source's own publication, and drop all others except the OIDs in ``kept``.

    Returns whether it has changed. Raises Blocked. Drops come first, and each is committed separately, because the
    application's UPDATE and DELETE fail while a table without a replica identity is published.
    """
    statement = (
        "SELECT prrelid::int8, prrelid::regclass::text FROM pg_publication_rel r JOIN pg_publication p "
        "ON p.oid = r.prpubid WHERE pubname = %s"
    )
    members = dict(await session.rows(statement, name))
    wanted = {table.entry.oid: table.entry.quoted for table in tables.values()}
    changes = [("DROP", table) for oid, table in members.items() if oid not in wanted and oid not in kept]
    changes += [("ADD", table) for oid, table in wanted.items() if oid not in members]
    for action, table in changes:
        async with session.transaction(table, "READ WRITE"):
            command = sql.SQL("ALTER PUBLICATION {} {} TABLE ONLY {}")
            await session.execute(command.format(sql.Identifier(name), sql.SQL(action), sql.SQL(table)))
    return bool(changes)


async def drop_publication(session: SourceConnection, name: str) -> None:
    """Remove a publication, if there is one."""
    await session.execute(sql.SQL("DROP PUBLICATION IF EXISTS {}").format(sql.Identifier(name)))


# --- the slot --------------------------------------------------------------------------------------------------------


class Slot(NamedTuple):
    """A slot's state, from ``pg_replication_slots``. ``held_bytes`` is the size of the WAL that it retains."""

    is_local: bool  # whether it is one of pgoutput in this database
    process: int | None  # the pid of its WAL sender
    confirmed: int
    is_lost: bool
    held_bytes: int | None
    has_failover: bool


async def read_slot(session: SourceConnection, name: str) -> Slot | None:
    """Return the state of a replication slot, or None if it does not exist."""
    found = await session.row(
        "SELECT (plugin = 'pgoutput' AND database = current_database()) IS TRUE, active_pid, "
        "coalesce(confirmed_flush_lsn::text, '0/0'), wal_status = 'lost', pg_wal_lsn_diff(CASE WHEN "
        "pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn)::int8, "
        "(to_jsonb(s) -> 'failover' = 'true') IS TRUE FROM pg_replication_slots s WHERE slot_name = %s",
        name,
    )
    return None if found is None else Slot(found[0], found[1], position_of(found[2]), bool(found[3]), *found[4:])


async def free_slot(session: SourceConnection, name: str) -> Slot | None:
    """Wait until no connection reads a slot, and return it, or None if it does not exist. Raises OttlaError."""
    until_s = asyncio.get_running_loop().time() + FREE_S
    while (slot := await read_slot(session, name)) is not None:
        if not slot.is_local:
            raise ConfigError(f"the slot {name} belongs to another database or program.", hint="Set another slot.")
        if slot.process is None:
            break
        if asyncio.get_running_loop().time() > until_s:
            raise OttlaError(
                f"another connection reads the slot {name}, in the server's process {slot.process}.",
                hint="Each source needs its own slot. If this one was moved from another worker group, stop it there.",
            )
        await asyncio.sleep(0.02)
    return slot


def is_left_behind(slot: Slot, system: str, origin: SlotIdentity, lsn: int) -> bool:
    """Whether a slot in another database is that of the position ``lsn``. A recreated one would be ahead of it."""
    return not slot.is_local and origin.system == system and 0 < slot.confirmed <= lsn


async def check_position(
    replication: Replication, server: Server, origin: SlotIdentity, slot: Slot | None, lsn: int
) -> None:
    """Raise ConfigError unless the slot still has all changes after ``lsn``, and the server's history reaches it."""
    if origin.system not in ("", server.system):
        raise PositionStop(f"the position in the slot {origin.slot} belongs to another server.", NEW_COPY)
    if slot is None or slot.is_lost:
        reason = "has no slot" if slot is None else "has deleted the changes for the slot"
        raise PositionStop(f"the server {reason} {origin.slot}, so changes are missing.", NEW_COPY)
    if slot.confirmed > lsn:
        raise PositionStop(
            f"the slot {origin.slot} is at {as_lsn(slot.confirmed)}, and the source at {as_lsn(lsn)}, so changes are "
            "missing. The slot was recreated, or another client has read it.",
            NEW_COPY,
        )
    end: int | None = server.flushed
    if origin.timeline not in (0, server.timeline):
        is_later = server.timeline > origin.timeline
        end = await replication.end_of_timeline(origin.timeline, server.timeline) if is_later else None
    if end is None or end < lsn:
        raise PositionStop(
            f"the server lacks changes that the source has read up to {as_lsn(lsn)}, as after a restore or a failover.",
            NEW_COPY,
        )


async def check_free_slots(session: SourceConnection) -> None:
    """Raise ConfigError if all of the server's ``max_replication_slots`` are in use."""
    statement = "SELECT current_setting('max_replication_slots')::int - count(*) FROM pg_replication_slots"
    if await session.value(statement) <= 0:
        hint = "Raise max_replication_slots. Or drop a slot that nobody needs: its reader loses all unread changes."
        raise ConfigError("all replication slots are in use.", hint=hint)


async def drop_slot(session: SourceConnection, name: str) -> None:
    """Remove a slot of this database, if there is one. Raises OttlaError if a connection reads it."""
    slot = await read_slot(session, name)
    if slot is not None and slot.is_local and await free_slot(session, name) is not None:
        await session.execute("SELECT pg_drop_replication_slot(%s)", name)
        log.info("The replication slot %s is dropped.", name)
