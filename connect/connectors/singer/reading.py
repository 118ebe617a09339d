"""Reads what a tap writes: records, and how far it is."""

import asyncio
import json
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec

from ottla.client import ConfigError

from ...model import Bad, Position, Record
from ..rows import key_of
from .program import JSON, OBJECTS, Running, running

log = logging.getLogger("ottla.connect")

EXACT_STATE = "ottla.state"
"""The only field of a position whose state has numbers that a float would change. It has the state as JSON text."""


async def read_tap(
    command: Sequence[str], files: dict[str, Any], state: Any, topic: str, silence_s: float
) -> AsyncIterator[Record | Bad | Position]:
    """Run a tap from a state, and yield its records and new states. ``{stream}`` in the topic is replaced.

    Changes that the tap makes to its settings are kept in ``files``.
    Raises TimeoutError if the tap writes nothing for ``silence_s``, RuntimeError if it fails, and ConfigError.
    """
    async with running(command, files if state is None else {**files, "state": _state_of(state)}) as program:
        try:
            async with aclosing(_items(program, command[0], state, topic, silence_s)) as items:
                async for item in items:
                    yield item
        finally:
            _keep_settings(command[0], program.paths["config"], files)


async def _items(
    program: Running, name: str, state: Any, topic: str, silence_s: float
) -> AsyncGenerator[Record | Bad | Position, None]:
    keys: dict[str, list[str]] = {}
    unknown: set[str] = set()
    topics = _Topics(topic)
    assert program.process.stdout is not None
    while True:
        async with asyncio.timeout(silence_s):
            line = await program.process.stdout.readline()
        if not line:
            break
        message, why = _message(line)
        kind, stream = str(message.get("type", "")).upper(), message.get("stream")
        named = topics[stream] if isinstance(stream, str) else ""
        if kind == "SCHEMA":
            names = message.get("key_properties") or []
            keys[str(stream)] = [names] if isinstance(names, str) else names
        elif kind == "STATE" and not why and "value" in message:
            if (value := _position_of(message["value"])) != state:
                state = value
                yield Position(state)
        elif kind == "RECORD" and named and not why and isinstance(message.get("record"), dict):
            yield _record(named, message["record"], keys.get(str(stream), []))
        elif kind == "BATCH":
            raise ConfigError("the tap writes BATCH messages.", hint="Remove batch_config from its settings.")
        elif kind == "RECORD" or why:
            why = why or str(message.get("ottla.error", "the message lacks its stream or its record"))  # see dlt.tap
            yield Bad(Record(named, line.rstrip()), why)
        elif kind in ("", "STATE") and line.strip():
            log.warning("%s wrote something else than a message: %r", name, line[:200])
        elif kind and kind not in unknown:
            unknown.add(kind)
            log.warning("%s writes messages of the type %.50s, which are not applied.", name, kind)
    async with asyncio.timeout(silence_s):
        await program.finished()


class _Topics(dict[str, str]):
    """The topic of each stream. Raises ConfigError if the replacement of characters makes two names equal."""

    def __init__(self, pattern: str) -> None:
        self._pattern = pattern
        self._streams: dict[str, str] = {}

    def __missing__(self, stream: str) -> str:
        name = re.sub(r"[^A-Za-z0-9._-]", "_", stream)
        topic = self._pattern.replace("{stream}", name)
        if (other := self._streams.setdefault(name, stream)) != stream and topic != self._pattern:
            raise ConfigError(
                f"the streams {other!r} and {stream!r} would share the topic {topic}.",
                hint="Select each in a connector of its own.",
            )
        self[stream] = topic
        return topic


def _position_of(state: Any) -> Any:
    text = JSON.encode(state)
    plain = json.loads(text)
    return plain if JSON.encode(plain) == text else {EXACT_STATE: text.decode()}


def _state_of(position: Any) -> Any:
    is_text = isinstance(position, dict) and position.keys() == {EXACT_STATE}
    return msgspec.Raw(position[EXACT_STATE]) if is_text else position


def _keep_settings(name: str, path: Path, files: dict[str, Any]) -> None:
    """Keep what a tap has written into a temporary file of settings, such as a new refresh token."""
    if isinstance(files["config"], Path):
        return
    with suppress(OSError, ValueError):  # it was ended during the write
        if (settings := OBJECTS.decode(path.read_bytes())) != files["config"]:
            files["config"] = settings
            log.warning("%s has changed its settings, which a restart undoes. Keep them in a file without a BOM.", name)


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
    return Record(topic, row, key_of(values) if any(value is not None for value in values) else None)


def _key_text(value: Any) -> str:
    """Return a part of a key. 1.50 and 1.5 are the same one."""
    return str(float(value) if isinstance(value, Decimal) and Decimal(repr(float(value))) == value else value)
