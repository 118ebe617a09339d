"""The owner of a topic: the application, worker group, queue or mirror that has created it for its own use.

The topic config ``owner`` records it as ``KIND:NAME:ROLE``, such as ``streams:shop:changelog``. Any other topic is the
user's, whatever its name is. Only a topic of an earlier release may have an owner without that config; see
``legacy.py``. docs/internals/decisions/0049-owners.md has the reasons.
"""

from collections.abc import Mapping
from typing import NamedTuple

from .legacy import Described as Described, presumed_owner
from .streams_topics import REGISTRY_SUFFIX

OWNER = "owner"
USER = "user"
"""The value of ``owner`` which says that no program may claim the topic."""
STREAMS, CONNECT, QUEUE, DJANGO, MIRROR = "streams", "connect", "queue", "django", "mirror"
_KINDS = {
    STREAMS: ("the Streams application", ("changelog", "repartition", "registry")),
    CONNECT: ("the Connect worker group", ("configs", "offsets", "status", "work", "tables")),
    QUEUE: ("the queue", ("dead-letters",)),
    DJANGO: ("the Django workers", ("tasks", "results")),
    MIRROR: ("the mirror", ("state", "saved")),
}
"""What a message calls each kind of owner, and the roles of its topics."""
_OF_WORKERS = ("work", "configs")


class Owner(NamedTuple):
    """The owner of a topic, and the role that the topic has for it."""

    kind: str
    name: str
    role: str

    def __str__(self) -> str:
        return ":".join(self)

    @classmethod
    def parse(cls, text: str) -> "Owner | None":
        """Return the owner that a value of the config names, or None."""
        kind, _, rest = text.partition(":")
        name, _, role = rest.rpartition(":")  # the name of a queue may have colons
        return cls(kind, name, role) if name and kind in _KINDS and role in _KINDS[kind][1] else None

    @property
    def config(self) -> dict[str, str]:
        """The topic config that records this owner."""
        return {OWNER: str(self)}

    @property
    def label(self) -> str:
        """The owner without the role, as lists show it."""
        return f"{self.kind}:{self.name}"

    @property
    def title(self) -> str:
        """The owner as messages name it, such as "the Streams application shop"."""
        return f"{_KINDS[self.kind][0]} {self.name}"

    @property
    def is_internal(self) -> bool:
        """Whether the topic has the owner's private state. Users read and configure the topics of queues and Django."""
        return self.kind not in (QUEUE, DJANGO)


def recorded_owner(configs: Mapping[str, str]) -> Owner | None:
    """Return the owner that a topic's configs name."""
    return Owner.parse(configs.get(OWNER, ""))


def owner_of(name: str, topics: Mapping[str, Described]) -> Owner | None:
    """Return the owner of one of a cluster's ``topics``, or None if it is the user's or does not exist."""
    if (topic := topics.get(name)) is None:
        return None
    if OWNER in topic.configs:
        return recorded_owner(topic.configs)
    presumed = presumed_owner(name, topics)
    return None if presumed is None else Owner(*presumed)


def has_role(name: str, topics: Mapping[str, Described], kind: str, *roles: str) -> bool:
    """Return whether a topic has an owner of this kind, and if ``roles`` are given, one of them."""
    owner = owner_of(name, topics)
    return owner is not None and owner.kind == kind and (not roles or owner.role in roles)


def has_registry(application: str, topics: Mapping[str, Described]) -> bool:
    """Return whether a Streams application of this name has run, and so has a worker registry."""
    return owner_of(application + REGISTRY_SUFFIX, topics) == Owner(STREAMS, application, "registry")


def applications(topics: Mapping[str, Described]) -> list[str]:
    """Return the sorted names of the Streams applications."""
    names = (name.removesuffix(REGISTRY_SUFFIX) for name in topics if name.endswith(REGISTRY_SUFFIX))
    return sorted(name for name in names if has_registry(name, topics))


def worker_groups(topics: Mapping[str, Described]) -> list[str]:
    """Return the sorted names of Connect's worker groups whose topics have the default names."""
    names = (name.removesuffix("-work") for name in topics if name.endswith("-work"))
    return sorted(name for name in names if all(has_role(f"{name}-{it}", topics, CONNECT, it) for it in _OF_WORKERS))
