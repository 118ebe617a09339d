"""What a rule finds, and how findings are ranked, folded by their cause, and hidden from users."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.common.messages import counted, some_of
from ottla.protocol.problems import Fact, Problem, Severity
from ottla.protocol.security.requests import Operation, ResourceType

ERROR: Final = "error"
WARNING: Final = "warning"
ADVICE: Final = "advice"
DIAGNOSIS_LEVEL = 7
"""Nodes whose release lacks this feature level make no diagnosis, and end a connection that asks for one."""
NAMES_MAX = 5
ALIKE_MAX = 20
"""Further problems with the same code are only counted."""

OUTAGES = (
    "OTTLA-NO-QUORUM-LEADER",
    "OTTLA-NO-LEADER",
    "OTTLA-OTHER-CLUSTER",
    "OTTLA-DISK-FULL",
    "OTTLA-NODE-OUTLIER",
    "OTTLA-NODE-SILENT",
    "OTTLA-NODE-FENCED",
    "OTTLA-FILE-LIMIT",
    "OTTLA-REPLICAS-OFFLINE",
    "OTTLA-TOO-FEW-IN-SYNC",
    "OTTLA-NOT-SETTLED",
)
"""The problems with which a node or a partition does not serve as it should, the most urgent first."""
CAUSES = frozenset(
    {*OUTAGES, "OTTLA-NODE-GONE", "OTTLA-DISK-FAILED", "OTTLA-APPLICATION-FAILED", "OTTLA-APPLICATION-STOPPED"}
)
"""The problems into which the findings with their subject as the cause are folded."""

_RANKS = {code: rank for rank, code in enumerate(OUTAGES)}
_SEVERITIES = {ERROR: 0, WARNING: 1, ADVICE: 2}

Need = tuple[Operation, ResourceType, str]
May = Callable[[Operation, ResourceType, str], bool]
"""Returns whether the viewer has a permission."""


class Finding(NamedTuple):
    """A problem as a rule reports it. The first six fields are those of a ``Problem``.

    ``cause`` is the subject whose failure would explain it. With ``keeps_remedy``, repairing that subject may not be
    enough. ``needs`` are the permissions without which a user sees only the code. ``if_denied`` is a permission that
    the remedy needs, and the remedy for a user who lacks it.
    """

    severity: Severity
    code: str
    subject: str
    text: str
    remedy: str
    facts: Mapping[str, Fact] = {}
    cause: str = ""
    keeps_remedy: bool = False
    needs: tuple[Need, ...] = ()
    if_denied: tuple[Need, str] | None = None

    def remedy_for(self, may: May) -> str:
        """Return the remedy that a user can follow."""
        return self.remedy if self.if_denied is None or may(*self.if_denied[0]) else self.if_denied[1]


def of_node(number: int) -> str:
    """Return a node as a subject."""
    return f"node:{number}"


def few(names: Sequence[str]) -> str:
    """Join the first names, and count the others."""
    return some_of(names, NAMES_MAX)


def few_have(names: Sequence[str]) -> str:
    """Return ``few`` of the names, followed by "has" or "have"."""
    return f"{few(names)} {'has' if len(names) == 1 else 'have'}"


def describe_unexamined(parts: Sequence[str]) -> str:
    """Return the parts of a cluster whose problems are unknown, and the command that says why."""
    return f"{', '.join(parts)}. For the cause: ottla doctor"


def named_nodes(numbers: Iterable[int]) -> list[str]:
    """Return the names of nodes, such as n1, in the order of their ids."""
    return [f"n{number}" for number in sorted(numbers)]


def _rank(finding: Finding) -> tuple[int, int]:
    return _SEVERITIES[finding.severity], _RANKS.get(finding.code, len(_RANKS))


def ranked_and_folded(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings by urgency, and merge each into the finding about its cause. Equal ones keep their order."""
    ranked = sorted(findings, key=_rank)
    causes: dict[str, int] = {}
    for index, each in enumerate(ranked):
        if each.code in CAUSES and each.severity != ADVICE:
            causes.setdefault(each.subject, index)
    kept = dict(enumerate(ranked))
    for index, each in enumerate(ranked):
        if (into := _root(index, ranked, causes)) != index:
            kept[into] = _with_effect(kept[into], each)
            del kept[index]
    return list(kept.values())


def _root(index: int, ranked: Sequence[Finding], causes: Mapping[str, int]) -> int:
    """Follow the causes of a finding. A cause's own cause is the quorum or its own subject, so the chain ends."""
    while (cause := causes.get(ranked[index].cause, index)) != index:
        index = cause
    return index


def _with_effect(cause: Finding, effect: Finding) -> Finding:
    known = cause.facts.get("effects", ())
    assert isinstance(known, tuple)
    return cause._replace(
        text=f"{cause.text} {effect.text}",
        remedy=f"{cause.remedy} {effect.remedy}" if effect.keeps_remedy else cause.remedy,
        facts={**cause.facts, "effects": tuple(dict.fromkeys((*known, effect.code)))},
        needs=(*cause.needs, *effect.needs),
    )


def shown_to(findings: Iterable[Finding], may: May, *, is_team: bool = False) -> tuple[Problem, ...]:
    """Return the problems that a user sees. Hidden ones are counted, so that the cluster does not look healthy.

    A team sees the problems of its own groups and programs, and learns nothing of the others, not even a count.
    """
    problems: list[Problem] = []
    counts, omitted = Counter[str](), dict[tuple[Severity, str, bool], list[Finding]]()
    for each in findings:
        is_hidden = not all(may(*need) for need in each.needs)
        if is_team and (is_hidden or not each.needs):
            continue
        counts[each.code] += not is_hidden
        if is_hidden or counts[each.code] > ALIKE_MAX:
            omitted.setdefault((each.severity, each.code, is_hidden), []).append(each)
        else:
            remedy = each.remedy_for(may)
            problems.append(Problem(each.severity, each.code, each.subject, each.text, remedy, dict(each.facts)))
    problems += _counted(omitted, may)
    return tuple(sorted(problems, key=lambda each: _SEVERITIES[each.severity]))


def _counted(omitted: Mapping[tuple[Severity, str, bool], list[Finding]], may: May) -> Iterator[Problem]:
    for (severity, code, is_hidden), alike in omitted.items():
        text = f"The cluster has {counted(len(alike), 'more problem')} with the code {code}."
        remedy = "Solve the ones above first."
        if is_hidden:
            operation, kind, _ = next(need for need in alike[0].needs if not may(*need))
            text = f"The cluster has {counted(len(alike), 'problem')} with the code {code} that this user may not see."
            remedy = f"Ask a user who has the permission {operation} on every {kind}."
        yield Problem(severity, code, "cluster", text, remedy, {"count": len(alike)})
