"""Reads what a tap writes: records, and how far it is."""

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from decimal import Decimal
from typing import Any

import msgspec

from ottla.client import ConfigError

from ...model import Bad, Position, Record
from ..rows import key_of
from .program import OBJECTS, running

log = logging.getLogger("ottla.connect")


async def read_tap(
    command: Sequence[str], files: Mapping[str, Any], state: Any, topic: str, silence_s: float
) -> AsyncIterator[Record | Bad | Position]:
    """Run a tap from a state, and yield its records and new states. ``{stream}`` in the topic is replaced.

    Raises TimeoutError if the tap writes nothing for ``silence_s``, RuntimeError if it fails, and ConfigError.
    """
    keys: dict[str, list[str]] = {}
    unknown: set[str] = set()
    async with running(command, files if state is None else {**files, "state": state}) as program:
        assert program.process.stdout is not None
        while True:
            async with asyncio.timeout(silence_s):
                line = await program.process.stdout.readline()
            if not line:
                break
            message, why = _message(line)
            kind, stream = str(message.get("type", "")).upper(), message.get("stream")
            named = topic.replace("{stream}", stream) if isinstance(stream, str) else ""
            if kind == "SCHEMA":
                keys[str(stream)] = message.get("key_properties") or []
            elif kind == "STATE" and not why:
                if (value := json.loads(line).get("value")) != state:
                    state = value
                    yield Position(state)
            elif kind == "RECORD" and named and not why and isinstance(message.get("record"), dict):
                yield _record(named, message["record"], keys.get(str(stream), []))
            elif kind == "BATCH":
                raise ConfigError("the tap writes BATCH messages.", hint="Remove batch_config from its settings.")
            elif kind == "RECORD" or why:
                yield Bad(Record(named, line.rstrip()), why or "the message lacks its stream or its record")
            elif not kind and line.strip():
                log.warning("%s wrote something else than a message: %r", command[0], line[:200])
            elif kind and kind not in unknown:
                unknown.add(kind)
                log.warning("%s writes messages of the type %.50s, which are not applied.", command[0], kind)
        async with asyncio.timeout(silence_s):
            await program.finished()


def _message(line: bytes) -> tuple[dict[str, Any], str]:
    """Return what can be read of a message, and why it is invalid. Other output is an empty message."""
    try:
        return OBJECTS.decode(line), ""
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        if not line.lstrip().startswith(b'{"'):
            return {}, ""
        try:
            return json.loads(line), f"the message is no JSON, as with NaN or Infinity: {error}"
        except ValueError:
            return {}, f"the message is no JSON: {error}"


def _record(topic: str, row: dict[str, Any], keys: list[str]) -> Record:
    values = [None if row.get(name) is None else _key_text(row[name]) for name in keys]
    return Record(topic, row, key_of(values) if values else None)


def _key_text(value: Any) -> str:
    """Return a part of a key. 1.50 and 1.5 are the same one."""
    return str(float(value) if isinstance(value, Decimal) and Decimal(repr(float(value))) == value else value)
