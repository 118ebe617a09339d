"""The REST handlers for offsets: the source offsets of a source, and the committed offsets of a sink."""

import asyncio
from collections.abc import Mapping
from typing import Any, cast

import msgspec
from aiohttp import web

from ottla.client import Client, OttlaError, connect
from ottla.client.spi.cluster import group_if_any

from ...checkpoints import Strategy
from ...configuration import BUILT_IN, find_connector
from ...connector import Sink, strategy_of
from ...tasks.audit import ConnectorChange, report
from ...tasks.encoding import position_of, position_value, unit_key
from ...tasks.offsets_topic import topic_to_write
from ...tasks.source.offset_store import change_positions, positions_if_any
from ..configs import TargetState
from ..properties import OF_KAFKA, full_class, is_sink, use_of
from ..subprocess_runner import separately
from ..worker import ConnectWorker
from .access import require
from .connectors import ConnectorHandlers
from .problems import RestError, body_of, json_response

TRIES, PAUSE_S = 50, 0.1
"""The attempts to change a stopped sink's offsets, and the pause between them: it may still be in its group."""


def keeps_offsets(use: str) -> bool:
    """Whether the sink class ``use`` resumes from its destination. ``objects-sink`` takes a change as a seek."""
    sink = cast(Sink, find_connector(OF_KAFKA.get(use, use))())
    return strategy_of(sink) is Strategy.STORED_CHECKPOINT and use not in (
        "objects-sink",
        BUILT_IN["objects-sink"],
    )


class OffsetHandlers:
    """The handlers of /connectors/NAME/offsets."""

    def __init__(self, worker: ConnectWorker, connectors: ConnectorHandlers) -> None:
        self._worker = worker
        self._find = connectors.find

    async def show(self, request: web.Request) -> web.Response:
        name = self._find(request)
        async with connect(self._worker.location.servers) as client:
            if is_sink(self._worker.configs.connectors[name]):
                await require("describe", f"group:connect-{name}")
                committed = await _committed(client, name)
                for topic in sorted({topic for topic, _ in committed}):
                    await require("describe", f"topic:{topic}")
                entries = [
                    {"partition": {"kafka_topic": topic, "kafka_partition": number}, "offset": {"kafka_offset": offset}}
                    for (topic, number), offset in committed.items()
                ]
            else:
                offsets = self._worker.location.group.offsets
                await require("read", f"topic:{await topic_to_write(client, name, offsets)}")
                entries = [
                    {"partition": unit, "offset": msgspec.json.decode(position_value(position))}
                    for unit, position in await positions_if_any(client, name, offsets)
                ]
        return json_response({"offsets": entries})

    async def alter(self, request: web.Request) -> web.Response:
        """Alter the offsets of a stopped connector."""
        body = await body_of(request)
        name = await self._stopped(request)
        changes = body.get("offsets")
        if not changes:
            raise RestError(400, "Partitions / offsets need to be provided for an alter offsets request")
        if not isinstance(changes, list) or not all(isinstance(each, dict) and "partition" in each for each in changes):
            raise RestError(400, 'The offsets are not a list of {"partition": ..., "offset": ...}')
        location = self._worker.location
        async with connect(location.servers) as client:
            if is_sink(self._worker.configs.connectors[name]):
                await self._seek_sink(client, name, dict(map(_sink_offset, changes)))
            else:
                positions = {unit_key(name, each["partition"]): _source_position(each) for each in changes}
                await change_positions(client, name, positions, location.group.name, location.group.offsets)
        return json_response({"message": "The offsets for this connector have been altered successfully"})

    async def reset(self, request: web.Request) -> web.Response:
        """Reset the offsets of a stopped connector."""
        name, location = await self._stopped(request), self._worker.location
        async with connect(location.servers) as client:
            if is_sink(self._worker.configs.connectors[name]):
                await self._seek_sink(client, name, dict.fromkeys(await _committed(client, name)))
            else:
                await change_positions(client, name, None, location.group.name, location.group.offsets)
        return json_response({"message": "The offsets for this connector have been reset successfully"})

    async def _seek_sink(self, client: Client, name: str, offsets: Mapping[tuple[str, int], int | None]) -> None:
        """Change a sink's offsets, and report the caller. The line of its group names only this worker."""
        before = await _committed(client, name)
        await _commit(client, name, offsets)
        old, new = ({f"{key[0]}-{key[1]}": each.get(key) for key in offsets} for each in (before, offsets))
        await report(client, ConnectorChange(self._worker.location.group.configs, name, "seek", old, new))

    async def _stopped(self, request: web.Request) -> str:
        """Return the name of the request's connector. Raises RestError unless its offsets may be changed now."""
        name, configs = self._find(request), self._worker.configs
        if configs.target(name) is not TargetState.STOPPED:
            raise RestError(
                400,
                "Connectors must be in the STOPPED state before their offsets can be modified. This can be done for "
                f"the specified connector by issuing a 'PUT' request to the '/connectors/{name}/stop' endpoint",
            )
        properties = configs.connectors[name]
        if is_sink(properties) and await separately(keeps_offsets, full_class(use_of(properties))):
            raise RestError(
                400,
                f"{name} finds its offsets in its destination",
                hint=f"Run: ottla connect resolve {name} --to POSITION",
            )
        return name


async def _committed(client: Client, name: str) -> dict[tuple[str, int], int]:
    if (group := await group_if_any(client.admin, f"connect-{name}")) is None:
        return {}
    return {(each.topic, each.partition): each.committed for each in group.partitions if each.committed is not None}


async def _commit(client: Client, name: str, offsets: Mapping[tuple[str, int], int | None]) -> None:
    """Set a sink's committed offsets, or delete those given as None. Retries briefly if its group still has members."""
    kept = {topic_partition: offset for topic_partition, offset in offsets.items() if offset is not None}
    for attempt in range(TRIES):
        try:
            if kept:
                await client.admin.set_offsets(f"connect-{name}", kept)
            if len(kept) < len(offsets):
                await client.admin.delete_offsets(f"connect-{name}", [each for each in offsets if each not in kept])
            return
        except OttlaError as error:
            if error.code not in ("OTTLA-NON-EMPTY-GROUP", "OTTLA-GROUP-SUBSCRIBED-TO-TOPIC") or attempt == TRIES - 1:
                raise
        await asyncio.sleep(PAUSE_S)


def _source_position(change: Mapping[str, Any]) -> Any:
    """Return the position of an offset, which has the stored form."""
    offset = change.get("offset")
    return position_of(msgspec.json.encode(offset)) if isinstance(offset, dict) else offset


def _sink_offset(change: Mapping[str, Any]) -> tuple[tuple[str, int], int | None]:
    partition, offset = change["partition"], change.get("offset")
    try:
        topic_partition = str(partition["kafka_topic"]), int(partition["kafka_partition"])
        return topic_partition, None if offset is None else int(offset["kafka_offset"])
    except KeyError, TypeError, ValueError:
        raise RestError(
            400, "A sink's partition has kafka_topic and kafka_partition, and its offset kafka_offset"
        ) from None
