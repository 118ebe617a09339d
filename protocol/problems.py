"""The problems of a cluster, as a node has diagnosed them. broker/diagnosis has the rules."""

from typing import Literal

import msgspec

from .message import Message

Severity = Literal["error", "warning", "advice"]
"""An error affects clients now, and a warning may do so later. Even a healthy cluster may get advice."""
Fact = int | str | tuple[int | str, ...]


class Problem(msgspec.Struct, frozen=True):
    """Something that is wrong. People read ``text`` and ``remedy``; programs read the other fields.

    ``subject`` is written as in the timeline: cluster, quorum, node:2 or topic:orders.
    """

    severity: Severity
    code: str
    subject: str
    text: str
    remedy: str
    facts: dict[str, Fact] = {}


class DiagnoseRequest(Message, tag="diagnose"):
    """Request the receiving node's diagnosis of the cluster. Only nodes that know feature level 7 accept it.

    A node examines groups, connectors and other programs at intervals. With ``is_thorough``, it does so now.
    """

    is_thorough: bool = False


class Diagnosis(Message, tag="diagnose"):
    """Response to DiagnoseRequest. The most urgent of the ``problems`` is first, and advice is last.

    ``leaderless`` and ``under_replicated`` count partitions, and are None if that is unknown. ``unexamined`` names the
    parts of the cluster, such as "connectors", of which the problems are unknown. ``is_serving`` means that no problem
    keeps a node or a partition from serving clients.
    """

    name: str
    problems: tuple[Problem, ...]
    is_serving: bool
    leaderless: int | None
    under_replicated: int | None
    unexamined: tuple[str, ...] = ()

    @property
    def faults(self) -> list[Problem]:
        """The errors and warnings."""
        return [each for each in self.problems if each.severity != "advice"]
