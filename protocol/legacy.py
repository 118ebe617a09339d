"""Derives reasons from the sentences of release 0.5.0, whose errors and stored states have nothing else.

This is the only module that reads the wording of Ottla's messages. It is needed while nodes and mirrors of 0.5.0 run
beside this release, and for the refusals of the metadata's commands, whose texts never change. The patterns are also
what the SDK of 0.5.0 looks for, so tests/protocol/test_released_sentences.py holds today's sentences against them.
"""

import re
from collections.abc import Iterable

from ottla.common.reasons import ErrorInfo, Reason

_PERMISSION = re.compile(
    r"(?:User:(?P<user>.+?))? may not (?P<operation>[a-z-]+) (?P<resource>cluster|[a-z-]+:[^\n]*?)\.?$"
)
_OBSTACLES = {
    "an ACL entry denies this": Reason.PERMISSION_DENIED,
    "its ACL entries allow this only from other addresses": Reason.PERMISSION_ELSEWHERE,
}
_SENTENCES = {
    r"this cluster is switching to its standby": Reason.SWITCHING,
    r"The primary of term": Reason.NOT_PRIMARY,
    r"has no replica on this broker$": Reason.NO_REPLICA,
    r"free some space$": Reason.STORAGE_FULL,
    r"Raise the hard limit \(ulimit -Hn, or LimitNOFILE of systemd\), and restart the node$": Reason.STORAGE_FULL,
    r"^a topic that it has written to was deleted$": Reason.TOPIC_DELETED,
    r"there is no topic (?!with )(?P<topic>[a-zA-Z0-9._-]*[a-zA-Z0-9_-])": Reason.NO_SUCH_TOPIC,
    r"^the deletion of topics is disabled": Reason.DELETION_DISABLED,
    r"the batch is (?P<size>\d+) bytes and the limit is (?P<limit>\d+)": Reason.TOO_LARGE,
    r"the timeout is -?\d+ ms, not 1 to (?P<limit_ms>\d+)": Reason.TIMEOUT_TOO_LONG,
    r"the nodes of this cluster have no secret": Reason.NO_SECRET,
    r"a node cannot answer TLS": Reason.TLS_UNAVAILABLE,
    r"there is no super user": Reason.NO_SUPER_USER,
    r"serves only clients that log in": Reason.LOGIN_REQUIRED,
    r"the node requires a client certificate \(tls.client.auth=required\)": Reason.CERTIFICATE_REQUIRED,
    r"accepts only TLS": Reason.TLS_REQUIRED,
    r"this is the Kafka port; use the HTTP port, (?P<http_port>\d+)": Reason.WRONG_PORT,
}


def info_of(message: str) -> ErrorInfo | None:
    """Return the reason and the facts that the message of a node's error has in words."""
    if (found := _PERMISSION.search(message)) is not None:
        reason = next((reason for text, reason in _OBSTACLES.items() if text in message), Reason.PERMISSION_MISSING)
        return ErrorInfo(reason, found.groupdict("USER"))
    for pattern, reason in _SENTENCES.items() if message else ():
        if (found := re.search(pattern, message)) is not None:
            facts = found.groupdict().items()
            return ErrorInfo(reason, {name: text if name == "topic" else int(text) for name, text in facts})
    return None


def invalid_timestamps(record_errors: Iterable[tuple[int, str]]) -> ErrorInfo:
    """Return which of a batch's invalid records have an invalid timestamp."""
    indexes = [index for index, message in record_errors if "timestamp" in message]
    return ErrorInfo(Reason.INVALID_TIMESTAMPS, {"records": indexes})


def mirror_reason(problem: str) -> str:
    """Return the reason of a notice or a problem in a mirror's stored state, or ""."""
    if problem.endswith("is not in the source any more."):
        return Reason.DELETED_IN_SOURCE
    if "was promoted in the source after the promotion here" in problem:
        return Reason.PROMOTED_LATER
    return Reason.OPEN_TRANSACTION if "has an open transaction" in problem else ""
