"""Parses server-sent events."""

import json
from typing import NamedTuple

EVENTS = {"accept": "text/event-stream"}


class Event(NamedTuple):
    name: str
    identity: str
    data: object


def parsed(text: str) -> list[Event]:
    """Parse events as a browser does: an id is valid until the next one, and an event without data is ignored."""
    found, identity = [], ""
    for block in text.split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.splitlines() if not line.startswith(":"))
        identity = fields.get("id", identity)
        if "data" in fields:
            found.append(Event(fields.get("event", "message"), identity, json.loads(fields["data"])))
    return found
