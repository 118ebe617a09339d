"""The values and functions of the random programs. Many change their arguments, as programs may."""

import asyncio
import zlib
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

END = -1
"""The number of the records that close the last windows of history. Each program drops them first."""


@dataclass
class Event:
    number: int
    at_ms: int
    amount: Decimal
    when: datetime
    user: UUID
    blob: bytes
    tags: list[int]
    note: str = ""


def event(number: int, at_ms: int = 0, note: str = "") -> Event:
    when = datetime(2020, 1, 1, tzinfo=UTC) + timedelta(hours=number % 7)
    return Event(
        number, at_ms, Decimal(number % 1000) / 100, when, UUID(int=number % 3), bytes([number % 256]), [number], note
    )


def text(value: Any) -> str:
    """Return a text that shows all types, and does not depend on the order of sets and dictionaries."""
    if isinstance(value, Event):
        return "Event" + text([getattr(value, field.name) for field in fields(value)])
    if isinstance(value, dict):
        return "{" + ", ".join(sorted(f"{text(key)}: {text(each)}" for key, each in value.items())) + "}"
    if isinstance(value, set | frozenset):
        return f"{type(value).__name__}({', '.join(sorted(map(text, value)))})"
    if isinstance(value, list | tuple):
        return f"{type(value).__name__}({', '.join(map(text, value))})"
    return f"datetime({value.isoformat()})" if isinstance(value, datetime) else repr(value)


def digest(result: Any) -> Event:
    """Make an event of any result, so that the next step depends on all of it. Then spoil the result."""
    shown = text(result)
    if isinstance(result, Event):
        result.tags.append(-1)
    elif isinstance(result, dict | list):
        result.clear()
    return event(zlib.crc32(shown.encode()) % 10_000, note=shown[:300])


def tagged(given: Event) -> Event:
    given.tags.append(len(given.tags))
    given.number += 1
    return given


async def tagged_slowly(given: Event) -> Event:
    await asyncio.sleep(given.number % 4 * 0.1)
    return tagged(given)


def failing(given: Event) -> Event:
    if given.number % 5 == 0:
        raise ValueError("a multiple of five")
    return given


def split(given: Event) -> list[Event]:
    return [event(given.number + more) for more in range(given.number % 3)]


def add_in_place(total: Event, given: Event) -> Event:
    total.amount += given.amount
    total.tags += given.tags
    given.tags.clear()
    return total


def tally(state: dict[Any, Any], given: Event) -> dict[Any, Any]:
    """The result is the same in any order."""
    state[given.when.hour] = state.get(given.when.hour, 0) + 1
    state.setdefault("users", set()).add(given.user)
    state["newest"] = max(state.get("newest", (given.when, given.blob)), (given.when, given.blob))
    return state


def merge_tallies(one: dict[Any, Any], other: dict[Any, Any]) -> dict[Any, Any]:
    for key, value in other.items():
        if key not in one:
            one[key] = value
        elif key == "users":
            one[key] |= value
        else:
            one[key] = max(one[key], value) if key == "newest" else one[key] + value
    return one


def book(key: str, given: Event, balances: Any) -> dict[str, Any]:
    """Change a store, and then fail for some events."""
    account = balances.setdefault(key, {"balance": Decimal(0), "seen": []})
    account["balance"] += given.amount
    account["seen"].append(given.number)
    failing(given)
    return account


def pair(left: Event | None, right: Event | None) -> tuple[Any, Any]:
    found = tuple(side and (side.number, len(side.tags), side.amount) for side in (left, right))
    for side in (left, right):
        if side is not None:
            side.tags.append(0)
    return found
