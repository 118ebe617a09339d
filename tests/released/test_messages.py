"""This version reads and writes the messages of the last release, whose nodes share a cluster with it in an upgrade.

They include every command that a Raft log of any release may have. The recorded file is never edited. Only fields that
the release ignores may come in addition.
"""

import json
from typing import Any

import msgspec
import pytest

from ottla.raft.peers import handshake

from .intended_changes import assert_intended
from .releases import HERE, LAST
from .typed_messages import CHANNELS, FILE, SHORT, by_name, short_messages

RECORDED = json.loads((HERE / LAST / FILE).read_text())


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
def test_released_messages_mean_the_same_and_are_written_the_same(name: str) -> None:
    messages, encoding = CHANNELS[name]
    prefix, refused = f"{name}: ", []
    recorded = {tag.removeprefix(prefix): entry for tag, entry in RECORDED.items() if tag.startswith(prefix)}
    assert recorded
    for tag, entry in recorded.items():
        data = bytes.fromhex(entry["bytes"])
        try:
            message = encoding.decode(data, type=messages)
        except msgspec.ValidationError as error:
            refused.append(f"{tag}: {error}")
            continue
        assert begins_with(by_name(message), entry["fields"]), tag
        assert begins_with(encoding.decode(encoding.encode(message)), encoding.decode(data)), tag
        assert refused_additions(message, entry["fields"]) == [], tag
    assert_intended(name, refused)


def test_short_fetches_keep_their_layout() -> None:
    assert short_messages() == RECORDED[SHORT]


def test_a_node_proves_the_secret_as_before() -> None:
    proof = handshake._prove(b"secret", b"introducer", b"first hello", b"second hello")
    assert proof.hex() == "395ffb9724bbd572df60fbdd27c3eed326c3addf004a0f63f509d429375decca"
