"""Restricts a Prometheus page to the series of the topics and groups that a caller may describe.

The filter reads the finished text, so it covers every metric with one of the labels in RESOURCES.
"""

import re
from collections.abc import AsyncIterator, Callable, Iterator
from functools import cache

from ottla.common.errors import OttlaError
from ottla.common.scheduling import in_slices
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.refusals import permission_refusal
from ottla.protocol.security.requests import CLUSTER
from ottla.raft.metadata.image import ResourceType

from ..security.access import Caller

RESOURCES: dict[bytes, ResourceType] = {b"topic": "topic", b"consumergroup": "group", b"group": "group"}
"""The labels whose values are the names of resources."""
_LABEL = re.compile(rb'[{,](\w+)="((?:[^"\\]|\\.)*)"')
_ESCAPE = re.compile(rb"\\(.)")


def sees_all_metrics(caller: Caller) -> bool:
    """Return whether a caller gets all series, or only its own. Raises OttlaError if it can have none."""
    if caller.mode == "trial":
        caller.note_login()
    # In a trial, a team is noted like any caller: it gets all series, and would lose those of the nodes in mode on.
    if caller.is_checked and any(caller.may_with_any("describe", each) for each in ("topic", "group")):
        # A team lacks no permission, so nothing is audited.
        return caller.may("describe", "cluster", CLUSTER)
    if caller.is_permitted("describe", "cluster", CLUSTER):
        return True
    reason, info = permission_refusal(caller.principal, "describe", "cluster", CLUSTER)
    raise OttlaError(reason, code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED.stable_code, info=info)


async def own_series(page: bytes, caller: Caller) -> AsyncIterator[bytes]:
    """Yield the series of a page that name a resource, and only such that the caller may describe."""

    @cache
    def may_describe(label: bytes, value: bytes) -> bool:
        name = _ESCAPE.sub(lambda found: b"\n" if found[1] == b"n" else found[1], value)
        return caller.may("describe", RESOURCES[label], name.decode(errors="surrogateescape"))

    async for lines in in_slices(_filtered(page, may_describe)):
        yield b"".join(lines)


def _filtered(page: bytes, may_describe: Callable[[bytes, bytes], bool]) -> Iterator[bytes]:
    """Yield what remains of each line. The comments of a family are held back until it has a visible series."""
    comments = b""
    for line in page.split(b"\n"):
        if line.startswith(b"#"):
            comments = (b"" if line.startswith(b"# HELP") else comments) + line + b"\n"
            continue
        named = [each for each in _LABEL.findall(line) if each[0] in RESOURCES]
        if named and all(may_describe(*each) for each in named):
            yield comments + line + b"\n"
            comments = b""
        else:
            yield b""
