"""`ottla audit`: prints the audit log."""

from typing import TYPE_CHECKING

import msgspec

from ottla.client.errors import TopicNotFound
from ottla.common.command_errors import NotFound
from ottla.common.messages import visible
from ottla.protocol.message import AUDIT_TOPIC

from ..records.consume import ConsumeOptions, consume

if TYPE_CHECKING:
    from ottla.client.consumer import ConsumerRecord


class _Line(msgspec.Struct):
    """One entry of the audit log: the JSON value of a record in the audit topic."""

    time: str
    operation: str
    resource: str
    outcome: str
    user: str = "-"  # a login with a bad token has no user
    host: str = "-"
    detail: str = ""
    old: dict[str, object] = {}
    new: dict[str, object] = {}


def show_audit(servers: str, start: str, limit: int | None, *, follow: bool, as_json: bool) -> None:
    """Print the entries of the audit log. Raises NotFound if the cluster has none."""
    options = ConsumeOptions([AUDIT_TOPIC], limit, (), start, None, follow, "value")
    try:
        consume(servers, options, None if as_json else _text)
    except TopicNotFound as error:
        hint = "The nodes' logs have the changes. It begins with: ottla secure"
        raise NotFound("this cluster has no audit log.", hint=hint) from error


def _text(record: "ConsumerRecord") -> bytes:
    line = msgspec.json.decode(record.value or b"", type=_Line)
    words = (line.time, line.user.removeprefix("User:"), line.host, line.outcome, line.operation, line.resource)
    names = line.old | line.new if line.old or not line.detail else {}  # the detail describes a creation
    values = ", ".join(f"{name}: {_value(line.old.get(name))} -> {_value(line.new.get(name))}" for name in names)
    return visible("  ".join(filter(None, (*words, line.detail and f"({line.detail})", values)))).encode() + b"\n"


def _value(value: object) -> str:
    if value is None:
        return "none"
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
