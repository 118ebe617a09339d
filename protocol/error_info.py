"""Reads the reason and the facts of an error from a node's message, its HTTP headers, or its problem JSON."""

import json
from collections.abc import Mapping
from typing import Any

from ottla.common.reasons import ErrorInfo

from . import legacy

PROBLEM_HEADER, INFO_HEADER = "Ottla-Problem", "Ottla-Error-Info"
"""The message and the ErrorInfo, as JSON, of a refused WebSocket, whose client reads no body."""


def received_info(info: ErrorInfo | None, message: str) -> ErrorInfo | None:
    """Return the ``info`` of a response. A node of 0.5.0 sends only the message."""
    return info or legacy.info_of(message)


def problem_headers(message: str, info: ErrorInfo | None) -> dict[str, str]:
    """Return the headers that tell a WebSocket's client why it is refused."""
    return {PROBLEM_HEADER: message} | ({} if info is None else {INFO_HEADER: json.dumps(info)})


def info_in_headers(headers: Mapping[str, str]) -> ErrorInfo | None:
    """Return what ``problem_headers`` has encoded."""
    try:
        reason, facts = json.loads(headers[INFO_HEADER])
    except KeyError, ValueError, TypeError:
        reason = facts = None
    return info_in_problem({"reason": reason, "facts": facts, "detail": headers.get(PROBLEM_HEADER, "")})


def info_in_problem(document: Mapping[str, Any]) -> ErrorInfo | None:
    """Return the reason and the facts of an HTTP error's body."""
    reason, facts = document.get("reason"), document.get("facts")
    info = ErrorInfo(reason, facts) if isinstance(reason, str) and isinstance(facts, dict) else None
    return received_info(info, str(document.get("detail", "")))
