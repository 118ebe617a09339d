"""Raft messages between voters: typed structs, encoded with msgpack. Pure functions.

PySyncObj would send pickled dicts, and a pickle from the network can run code (D10 in docs/internals/raft.md). Here
received bytes are either a complete message within its limits, or a MalformedMessage, which ends the connection.

Some of PySyncObj's messages have no counterpart and so cannot be received: snapshots as ``serialized`` data (a message
here only names a snapshot, D16), entries in pieces (``transmission``), forwarded commands, and membership changes.
"""

from typing import Annotated, TypeAlias

import msgspec

from .wal_format import MAX_COMMAND_BYTES

_MAX = (1 << 62) - 1
Term: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=_MAX)]
Index: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=_MAX)]
CommandBytes: TypeAlias = Annotated[bytes, msgspec.Meta(min_length=1, max_length=MAX_COMMAND_BYTES + 1)]

MAX_MESSAGE_BYTES = 4 << 20
"""Larger encoded messages are refused without decoding."""


class MalformedMessage(ValueError):
    """The received bytes are not a valid Raft message."""


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag="request_vote", forbid_unknown_fields=True):
    """A candidate requests a vote in ``term`` (Raft paper, 5.2).

    ``transfer`` means that the leader is transferring its leadership to this candidate (TimeoutNow), so voters respond
    even if that leader is still alive.
    """

    term: Term
    last_log_index: Index
    last_log_term: Term
    transfer: bool


class ResponseVote(msgspec.Struct, frozen=True, array_like=True, tag="response_vote", forbid_unknown_fields=True):
    """The sender votes for the receiver in ``term``. There is no message for a refusal."""

    term: Term


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag="pre_vote", forbid_unknown_fields=True):
    """Ask whether a voter would vote for the sender in ``term``, without changing its state (Raft thesis, 9.6)."""

    term: Term
    last_log_index: Index
    last_log_term: Term


class ResponsePreVote(
    msgspec.Struct, frozen=True, array_like=True, tag="response_pre_vote", forbid_unknown_fields=True
):
    """The response to a pre-vote. If granted, ``term`` is the requested one; otherwise it is the sender's own."""

    term: Term
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag="append_entries", forbid_unknown_fields=True):
    """Entries that follow entry (prev_index, prev_term) in the leader's log. A heartbeat has none (Raft paper, 5.3).

    An entry is (command with its type byte, index, term).
    """

    term: Term
    commit_index: Index
    prev_index: Index
    prev_term: Term
    entries: tuple[tuple[CommandBytes, Index, Term], ...] = ()


class NextIndex(msgspec.Struct, frozen=True, array_like=True, tag="next_node_idx", forbid_unknown_fields=True):
    """A follower's response to AppendEntries or InstallSnapshot.

    ``success``: everything before ``next_index`` is durable and equal to the leader's log. ``reset``: the leader must
    send from ``next_index``. Neither: the follower is alive, or has a higher term. The response counts only in its
    ``term`` (D4 in docs/internals/raft.md).
    """

    term: Term
    next_index: Index
    success: bool
    reset: bool


class InstallSnapshot(msgspec.Struct, frozen=True, array_like=True, tag="install_snapshot", forbid_unknown_fields=True):
    """Notify a follower that the leader has deleted the entries it needs, and offer a snapshot (Raft paper, 7).

    The follower fetches the snapshot, a file of ``size`` bytes that ends with entry (index, snapshot_term), over HTTP.
    This message is also a heartbeat, but says nothing about what else is committed (D3b in docs/internals/raft.md).
    """

    term: Term
    index: Index
    snapshot_term: Term
    size: Annotated[int, msgspec.Meta(ge=1, le=_MAX)]
    crc: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag="timeout_now", forbid_unknown_fields=True):
    """The leader asks an up-to-date follower to start an election at once (Raft thesis, 3.10)."""

    term: Term


class ConfirmTerm(msgspec.Struct, frozen=True, array_like=True, tag="confirm_term", forbid_unknown_fields=True):
    """The leader asks whether a voter is still in ``term``, for a read index (Raft thesis, 6.4)."""

    term: Term
    round: Index


class TermConfirmed(msgspec.Struct, frozen=True, array_like=True, tag="term_confirmed", forbid_unknown_fields=True):
    """The sender was in ``term`` when it got the ConfirmTerm of this round. There is no message for a refusal."""

    term: Term
    round: Index


RaftMessage: TypeAlias = (
    RequestVote
    | ResponseVote
    | PreVote
    | ResponsePreVote
    | AppendEntries
    | NextIndex
    | InstallSnapshot
    | TimeoutNow
    | ConfirmTerm
    | TermConfirmed
)

_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[RaftMessage] = msgspec.msgpack.Decoder(RaftMessage)


def encode(message: RaftMessage) -> bytes:
    """Return the encoded message."""
    return _ENCODER.encode(message)


def decode(data: bytes | memoryview) -> RaftMessage:
    """Return the decoded message. Raises MalformedMessage if the bytes are invalid."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise MalformedMessage(f"a message has {len(data)} bytes; the limit is {MAX_MESSAGE_BYTES}")
    try:
        message = _DECODER.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedMessage(str(error)) from error
    if isinstance(message, AppendEntries):
        _check_entries(message)
    return message


def _check_entries(message: AppendEntries) -> None:
    index, term = message.prev_index, message.prev_term
    for _, entry_index, entry_term in message.entries:
        if entry_index != index + 1 or not term <= entry_term <= message.term:
            raise MalformedMessage(f"entry ({entry_index}, term {entry_term}) cannot follow ({index}, term {term})")
        index, term = entry_index, entry_term
    if term > message.term:
        raise MalformedMessage(f"an entry has term {term}, but its message has term {message.term}")
