"""The client behind a request, and the type of responses."""

from collections.abc import Coroutine, Sequence
from itertools import count
from typing import Any

from ottla.log.environment.file_piece import FileRegion
from ottla.raft.metadata.image import KAFKA
from ottla.raft.metadata.security.state import Operation, ResourceType

from ..api.record_sampling import BatchSource
from ..security.access import ANONYMOUS, AccessControl
from ..security.accounts import NO_ROLES, Authentication
from .sasl import SaslSession

ResponseBuffers = Sequence[bytes | memoryview | FileRegion]
"""A response with its header, in pieces that are written one after the other. Large ones are never joined."""
_numbers = count(1)


class KafkaClient(BatchSource):
    """A Kafka client.

    ``local_host`` is the address of this node that it connected to. ``listener`` is the name of the listener that it
    came through: the client gets the addresses of the same listener of every node. ``has_tls`` is whether it uses TLS.
    ``number`` is larger than those of earlier connections. ``sasl`` is None until the client begins to log in.
    """

    __slots__ = (
        "access",
        "certified",
        "granted",
        "has_tls",
        "is_member",
        "listener",
        "local_host",
        "number",
        "pause_ms",
        "sasl",
        "share_sessions",
        "software",
        "subject",
    )

    def __init__(self, host: str, local_host: str, listener: str = KAFKA, *, has_tls: bool = False) -> None:
        super().__init__(host)
        self.local_host = local_host
        self.listener = listener
        self.has_tls = has_tls
        self.number = next(_numbers)
        self.share_sessions: dict[Any, Any] = {}  # see ShareSessions
        self.software = ""
        self.subject: object = None  # the request that a handler has decoded last, until its Timing takes it
        self.sasl: SaslSession | None = None
        self.certified: Authentication | None = None  # the login by certificate, which counts without another one
        self.is_member = False  # it has sent requests of a group's member on this connection
        self.pause_ms = 0  # for so long the connection must not be read, because of the client's quotas
        self.access: AccessControl | None = None  # None: everything is allowed
        self.granted: set[tuple[Operation, ResourceType, str]] | None = None  # to the request that is being answered

    @property
    def login(self) -> Authentication | None:
        """The client's login, or None."""
        return self.certified if self.sasl is None or self.sasl.login is None else self.sasl.login

    @property
    def principal(self) -> str:
        """The client as ACL entries name it."""
        return ANONYMOUS if self.login is None else self.login.principal

    @property
    def roles(self) -> frozenset[str]:
        """The roles that the login gives the client."""
        return NO_ROLES if self.login is None else self.login.roles

    @property
    def program(self) -> str:
        """How the client calls itself: its client id, and its software if that is known."""
        return f"{self.client_id} ({self.software})" if self.software else self.client_id

    @property
    def port(self) -> str:
        """How the client is connected, for the audit log."""
        return "kafka"

    @property
    def is_checked(self) -> bool:
        """Whether the client needs permissions."""
        return self.access is not None and self.access.is_on

    @property
    def is_judged(self) -> bool:
        """Whether permissions are looked at: to refuse requests, or to note what mode ``on`` would refuse."""
        return self.access is not None and self.access.mode != "open"

    @property
    def is_tried(self) -> bool:
        """Whether the client may do everything, and it is noted what mode ``on`` would refuse."""
        return self.access is not None and self.access.mode == "trial"

    def may_with_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the client may do this with any resource of the type."""
        if self.access is None:
            return True
        return self.access.may_with_any(self.principal, self.host, operation, resource_type, self.roles)

    def is_permitted(
        self, operation: Operation, resource_type: ResourceType, name: str, *, or_cluster: bool = False
    ) -> bool:
        """Return whether a request of the client may do this. If not, the refusal is noted.

        With ``or_cluster``, the same permission for the cluster is enough.
        """
        access = self.access
        permitted = access is None or access.is_permitted(self, operation, resource_type, name, or_cluster=or_cluster)
        if permitted and self.granted is not None and not or_cluster:
            self.granted.add((operation, resource_type, name))
        return permitted

    def may(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the client may do this, by the newest ACLs. Nothing is noted, so use this to filter."""
        return self.access is None or self.access.may(
            self.principal, self.host, operation, resource_type, name, self.roles
        )


class Postponed(Exception):
    """A Produce request must wait before it is begun. ``answer`` waits for it, and returns the response if any."""

    def __init__(self, answer: Coroutine[None, None, ResponseBuffers | None]) -> None:
        super().__init__()
        self.answer = answer


class FinalResponse(Exception):
    """Send this response, then close the connection."""

    def __init__(self, parts: ResponseBuffers) -> None:
        super().__init__()
        self.parts = parts


class CloseConnection(Exception):
    """Close the connection without a response. For some errors, Kafka's protocol has no other signal."""
