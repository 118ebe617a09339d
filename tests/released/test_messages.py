"""This release reads and writes the messages of earlier releases, which end a stream with any others.

The recorded files are never edited. Only fields that those releases ignore may come in addition.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from . import typed_messages
from .messages import FOLDER, examples, without_additions
from .typed_messages import CHANNELS, SHORT, by_name, short_messages

RECORDED = sorted(Path(__file__).parent.glob(f"*/{FOLDER}/*.msgpack"))
TYPED = {
    path.parent.name: json.loads(path.read_text()) for path in Path(__file__).parent.glob(f"*/{typed_messages.FILE}")
}


@pytest.mark.parametrize("path", RECORDED, ids=lambda path: f"{path.parent.parent.name}-{path.stem}")
def test_a_message_is_written_as_the_release_before_wrote_it(path: Path) -> None:
    assert without_additions(examples()[path.stem]) == path.read_bytes()


def test_every_message_is_recorded() -> None:
    assert {path.stem for path in RECORDED} == set(examples())


def begins_with(now: Any, released: Any) -> bool:
    """Return whether a decoded message has the released one in it, and more only at the end or under new names."""
    if isinstance(released, dict):
        return isinstance(now, dict) and all(key in now and begins_with(now[key], released[key]) for key in released)
    if isinstance(released, list):
        return isinstance(now, list) and len(now) >= len(released) and all(map(begins_with, now, released))
    return type(now) is type(released) and now == released


def refused_additions(value: Any, released: Any) -> list[str]:
    """Return the new fields that are always written in types whose readers refuse unknown fields."""
    if isinstance(released, list):
        pairs = zip(value.items() if isinstance(value, dict) else value, released, strict=True)
        return [name for pair in pairs for name in refused_additions(*pair)]
    if not isinstance(released, dict):
        return []
    config = getattr(value, "__struct_config__", None)
    is_strict = config.forbid_unknown_fields and not config.omit_defaults if config else isinstance(value, tuple)
    added = [name for name in by_name(value) if name not in released] if is_strict else []
    return added + [name for key in released for name in refused_additions(getattr(value, key), released[key])]


@pytest.mark.parametrize("name", CHANNELS)
@pytest.mark.parametrize("release", sorted(TYPED))
def test_released_messages_mean_the_same_and_are_written_the_same(release: str, name: str) -> None:
    messages, encoding = CHANNELS[name]
    recorded = {tag: entry for tag, entry in TYPED[release].items() if tag.startswith(f"{name}: ")}
    assert recorded
    for tag, entry in recorded.items():
        data = bytes.fromhex(entry["bytes"])
        message = encoding.decode(data, type=messages)
        assert begins_with(by_name(message), entry["fields"]), tag
        assert begins_with(encoding.decode(encoding.encode(message)), encoding.decode(data)), tag
        assert refused_additions(message, entry["fields"]) == [], tag


@pytest.mark.parametrize("release", sorted(TYPED))
def test_short_fetches_keep_their_layout(release: str) -> None:
    assert short_messages() == TYPED[release][SHORT]
