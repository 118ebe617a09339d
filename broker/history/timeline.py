"""The events of the timeline: how a node collects and stores them, who may see them, and how reports are merged."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import nlargest
from itertools import chain, islice

import msgspec
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.log.model import BrokerId
from ottla.protocol.history import Event, EventKind, ReadEventsRequest
from ottla.protocol.message import AUDIT_TOPIC
from ottla.raft.metadata.image import Operation, ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

from ..security.audit import AuditLine
from .frames import encode_frame
from .rollup import OwnFiles
from .store import HistoryStore
from .tiers import DAY_S, end_of

TEXT_MAX, TOPICS_MAX, VALUES_SHOWN = 600, 100, 6
BURST, REFILL_S = 30, 120.0
"""One resource gets BURST events of a kind at once, and then one in REFILL_S. The next one counts those omitted."""
WAITING_MAX = 1_000
"""Of one kind, between two samples."""
LIMITED_MAX = 10_000
SAME_MS = 60_000
"""Within this time, the events of different nodes with the same key are one occurrence."""

_decode = msgspec.msgpack.Decoder(Event).decode


def listed(names: Iterable[str], most: int = 5) -> str:
    """Return names as a phrase: "a, b and c", or "a, b and 7 more"."""
    found = list(names)
    if len(found) > most + 1:
        found[most:] = [f"{len(found) - most:,} more"]
    return " and ".join(filter(None, (", ".join(found[:-1]), *found[-1:])))


def _cut(text: str, size: int = TEXT_MAX) -> str:
    return (text if len(text) <= size else f"{text[:size]}...").encode(errors="replace").decode()


# --- collecting -------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Allowance:
    """A token bucket. ``held`` is the last event that it has refused."""

    tokens: float
    at_s: float
    held: Event | None = None

    def refill(self, now_s: float) -> None:
        self.tokens, self.at_s = min(BURST, self.tokens + (now_s - self.at_s) / REFILL_S), now_s


class Timeline:
    """Collects a node's events until the recorder takes them. ``add`` never waits."""

    def __init__(self, local: BrokerId, clock: Clock) -> None:
        self._local, self._clock = local, clock
        self._waiting: list[Event] = []
        self._counts: Counter[str] = Counter()
        self._allowances: dict[tuple[str, str], _Allowance] = {}
        self.before_take: Callable[[], None] = lambda: None  # adds the events that are combined between two samples

    def add(
        self,
        kind: EventKind,
        resource: str,
        text: str,
        *,
        topics: Iterable[str] = (),
        user: str = "",
        key: str = "",
        time_ms: int | None = None,
    ) -> None:
        """Record an event, by default at the current time. See ``Event`` for the arguments."""
        self._counts[kind] += 1
        if self._counts[kind] > WAITING_MAX:
            return
        named = tuple(islice(dict.fromkeys(topics), TOPICS_MAX))
        at_ms, now_s = max(0, self._clock.now_ms() if time_ms is None else time_ms), self._clock.monotonic()
        event = Event(at_ms, self._local, kind, resource, _cut(text), named, user, key)
        allowance = self._allowances.get((kind, resource)) or _Allowance(BURST, now_s)
        if len(self._allowances) < LIMITED_MAX:
            self._allowances[kind, resource] = allowance
        allowance.refill(now_s)
        allowance.held = event if allowance.held is None else replace(event, omitted=allowance.held.omitted + 1)
        self._release(allowance)

    def _release(self, allowance: _Allowance, *, is_forced: bool = False) -> None:
        if allowance.held is not None and (allowance.tokens >= 1 or is_forced):
            self._waiting.append(allowance.held)
            allowance.tokens, allowance.held = allowance.tokens - 1, None

    def add_change(self, line: AuditLine) -> None:
        """Record a line of the audit log, if it is a change."""
        if line.outcome not in ("done", "unknown"):
            return
        keys = list(islice(chain(line.old, (key for key in line.new if key not in line.old)), VALUES_SHOWN + 1))
        more = " ..." if len(keys) > VALUES_SHOWN else ""
        keys = keys[:VALUES_SHOWN] if line.old or not line.detail else []  # the detail describes a creation
        values = ", ".join(
            f"{key if isinstance(key, str) else f'{key[0]}-{key[1]}'}: "
            f"{_value(line.old.get(key))} -> {_value(line.new.get(key))}"
            for key in keys
        )
        detail = "" if line.operation == "alter-configs" and values else line.detail
        who = line.principal.removeprefix("User:") if line.port else "the cluster"
        client = " at ".join(filter(None, (line.program, line.host)))
        parts = (
            f"{line.operation} by {who}",
            client and f" ({client})",
            ", outcome unknown" * (line.outcome == "unknown"),
            detail and f": {detail}",
            values and f"{';' if detail else ':'} {values}{more}",
        )
        topics = (key[0] for key in keys if not isinstance(key, str))
        resource = line.subject or line.resource
        self.add("change", resource, "".join(parts), topics=topics, user=line.principal, time_ms=line.time_ms)

    def take(self, *, is_last: bool = False) -> list[Event]:
        """Return the new events. With ``is_last``, also those that their resource's rate limit holds back."""
        self.before_take()
        now_s = self._clock.monotonic()
        for key, allowance in list(self._allowances.items()):
            allowance.refill(now_s)
            self._release(allowance, is_forced=is_last)
            if allowance.tokens == BURST:
                del self._allowances[key]
        for kind, count in self._counts.items():
            if count > WAITING_MAX:
                text = f"{count - WAITING_MAX:,} more events of this kind came at once, and were not recorded."
                self._waiting.append(Event(self._clock.now_ms(), self._local, kind, "cluster", text))
        self._counts.clear()
        taken, self._waiting = self._waiting, []
        return taken


def _value(value: object) -> str:
    return (
        "none" if value is None else _cut(value if isinstance(value, str) else msgspec.json.encode(value).decode(), 60)
    )


def write_events(files: OwnFiles, events: Iterable[Event]) -> None:
    """Append each event to the file of its kind and day."""
    for event in events:
        time_s = event.time_ms // 1000
        files.begins_file(event.kind, 0, time_s // DAY_S * DAY_S)
        files.append(event.kind, 0, encode_frame(time_s, 0, 0, msgspec.msgpack.encode(event)))


# --- reading ----------------------------------------------------------------------------------------------------------

May = Callable[[Operation, ResourceType, str], bool]
"""Returns whether the viewer has a permission."""
_OF_PARTITIONS = {"partitions_offline": "have no leader", "partitions_online": "have a leader again"}


def shown_to(event: Event, principal: str, may: May) -> Event | None:
    """Return an event as a user may see it, or None if it is hidden."""
    kind, _, name = event.resource.partition(":")
    if event.kind == "change":
        if may("read", "topic", AUDIT_TOPIC):
            return event
        if event.user != principal:
            return None
    if kind == "connector" and event.kind != "change":  # as its state, which is in the topics of its workers
        return event if all(may("read", "topic", topic) for topic in event.topics) else None
    own = tuple(topic for topic in event.topics if may("describe", "topic", topic))
    if kind in ("topic", "group"):
        is_allowed = may("describe", "topic" if kind == "topic" else "group", name)
    else:
        is_allowed = event.kind == "change" or may("describe", "cluster", CLUSTER)
    if event.kind in _OF_PARTITIONS and not is_allowed and own:
        text = f"Partitions of {listed(own)} {_OF_PARTITIONS[event.kind]}."
        return replace(event, resource=f"topic:{own[0]}", text=text, topics=own)
    # Who may describe the cluster sees the names of all topics in its metrics.
    return event if is_allowed and (len(own) == len(event.topics) or event.kind in _OF_PARTITIONS) else None


def _matches(event: Event, request: ReadEventsRequest) -> bool:
    if request.resource and event.resource != request.resource:
        kind, _, name = request.resource.partition(":")
        if kind != "topic" or name not in event.topics:
            return False
    return request.match.casefold() in f"{event.resource} {event.text}".casefold()


def _order(event: Event) -> tuple[int, int, str, str, str]:
    return event.time_ms, event.node, event.kind, event.resource, event.text


def read_events(store: HistoryStore, request: ReadEventsRequest, may: May | None = None) -> tuple[Event, ...]:
    """Return the newest events of the store that the request selects. Blocks."""
    names = [name for name in store.sizes() if not name.step_s and (not request.kinds or name.kind in request.kinds)]
    named = request.resource.partition(":")[2].encode(errors="replace")
    found: list[Event] = []
    for name in sorted(names, key=lambda name: (name.start_s, name.sequence), reverse=True):
        since_s = (found[-1].time_ms if len(found) == request.limit else request.start_ms) // 1000
        if end_of(name) <= since_s or name.start_s * 1000 >= request.end_ms:
            continue
        notes = (it.note for it in store.frames(name) if it.start_s >= since_s and named in it.note)
        events: Iterable[Event] = (it for it in map(_decode, notes) if request.start_ms <= it.time_ms < request.end_ms)
        if request.viewer is not None:
            assert may is not None
            events = filter(None, [shown_to(event, request.viewer.principal, may) for event in events])
        found = nlargest(request.limit, [*found, *(it for it in events if _matches(it, request))], key=_order)
    return tuple(found)


def merge_events(reports: Iterable[Iterable[Event]]) -> list[Event]:
    """Return the events of several stores, the newest first, with only the first report of each occurrence."""
    counts: Counter[Event] = Counter()
    for report in reports:
        counts |= Counter(report)  # a user may make the same change twice in a millisecond
    return list(_first_reports(sorted(counts.elements(), key=_order)))[::-1]


def without_late_fencings(events: Sequence[Event]) -> list[Event]:
    """Leave out the fencing of a node that has itself reported an earlier end of the same run.

    Without a quorum, a node is fenced long after it has ended. ``events`` has the newest first, and all starts.
    """
    ended, kept = set[str](), []
    for event in reversed(events):
        if event.kind == "node_started":
            ended.discard(event.resource)
        elif event.kind == "node_failed" and event.resource == f"node:{event.node}":
            ended.add(event.resource)
        elif event.kind == "node_failed" and event.resource in ended:
            continue
        kept.append(event)
    return kept[::-1]


def _first_reports(events: Iterable[Event]) -> Iterator[Event]:
    reported: dict[str, tuple[int, set[BrokerId]]] = {}
    for event in events:
        if event.key:
            first_ms, nodes = reported.get(event.key, (0, set()))
            # A coordinator that gets a group back reports its stall again, with the same time.
            is_repeated = event.time_ms == first_ms or event.node not in nodes
            if nodes and is_repeated and event.time_ms - first_ms <= SAME_MS:
                nodes.add(event.node)
                continue
            reported[event.key] = event.time_ms, {event.node}
        yield event
