"""Share sessions: the partitions that a member of a share group fetches on one connection (KIP-932)."""

from ottla.broker.errors import ApiError
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode

from .caller import KafkaClient

SESSIONS_MAX = 2_000
EPOCH_MAX = 2**31 - 1
FIRST, FINAL = 0, -1
"""The epochs of a request that opens a session, and of one that closes it."""

ShareSessionKey = tuple[str, str]
"""A group and one of its members."""


class ShareSession:
    """The partitions in the order in which the member has named them, and the epoch of its next request."""

    __slots__ = ("next_epoch", "partitions")

    def __init__(self) -> None:
        self.next_epoch = 1
        self.partitions: dict[TopicIdPartition, None] = {}


class ShareSessions:
    """The sessions of all clients of this node."""

    def __init__(self) -> None:
        self._count = 0

    def open(self, caller: KafkaClient, name: ShareSessionKey) -> ShareSession:
        """Begin a session, in place of one that the member has on this connection.

        Raises ApiError: SHARE_SESSION_LIMIT_REACHED.
        """
        if name not in caller.share_sessions:
            if self._count >= SESSIONS_MAX:
                raise ApiError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, f"this node has {SESSIONS_MAX} share sessions")
            self._count += 1
        session = caller.share_sessions[name] = ShareSession()
        return session

    def use(self, caller: KafkaClient, name: ShareSessionKey, epoch: int) -> ShareSession:
        """Return the session of a later request, and close it if that is the last one.

        Raises ApiError: SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH.
        """
        session: ShareSession | None = caller.share_sessions.get(name)
        if session is None:
            raise ApiError(ErrorCode.SHARE_SESSION_NOT_FOUND, f"{name[1]} has no share session on this connection")
        if epoch == FINAL:
            del caller.share_sessions[name]
            self._count -= 1
            return session
        if epoch != session.next_epoch:
            raise ApiError(
                ErrorCode.INVALID_SHARE_SESSION_EPOCH, f"the session's next epoch is {session.next_epoch}, not {epoch}"
            )
        session.next_epoch = 1 if epoch == EPOCH_MAX else epoch + 1
        return session

    def drop(self, caller: KafkaClient) -> list[tuple[ShareSessionKey, ShareSession]]:
        """End all sessions of a connection, and return them."""
        ended = list(caller.share_sessions.items())
        caller.share_sessions.clear()
        self._count -= len(ended)
        return ended
