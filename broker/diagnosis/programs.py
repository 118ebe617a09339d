"""Reports connectors and Streams applications that fail, and topics whose settings lose what programs need."""

from collections.abc import Iterable, Iterator, Mapping
from shlex import quote
from typing import NamedTuple

from ottla.client.administration.configs import history_loss
from ottla.common.dead_letters import retry_group
from ottla.common.figures import Figure
from ottla.common.messages import show_duration
from ottla.common.streams_topics import REGISTRY_SUFFIX

from .findings import ADVICE, WARNING, Finding, Need
from .readers import IF_RETIRED, retry_remedy

DEFAULT_WORKERS = "connect"
UNLIMITED = {"retention.ms": "-1", "retention.bytes": "-1", "retention.groups": ""}


class FailingConnector(NamedTuple):
    """A connector of the worker group ``workers`` that does not work, and why."""

    workers: str
    name: str
    cause: str
    has_worker: bool = True


class FailedApplication(NamedTuple):
    """A Streams application whose last worker has stopped with an error."""

    name: str
    error: str
    time_ms: int = 0


class DeadLetters(NamedTuple):
    """The dead letters in ``topic`` that wait for a retry. ``kind`` is "connector" or "streams"."""

    kind: str
    name: str
    topic: str
    waiting: Figure


class IndexedTopic(NamedTuple):
    """A topic with a key index: its ``own`` configs, and the ``effective`` ones."""

    name: str
    own: Mapping[str, str]
    effective: Mapping[str, str]


def connector_problems(connectors: Iterable[FailingConnector]) -> Iterator[Finding]:
    """Report failing connectors. Their errors are for the users who may read the topics of the workers."""
    for workers, name, cause, has_worker in connectors:
        which = quote(name) + ("" if workers == DEFAULT_WORKERS else f" --group {quote(workers)}")
        text = f"The connector {name} fails. {cause.rstrip('.')}."
        remedy = (
            f"To see its tasks: ottla connect show {which}. If they have stopped, remove the cause, and then: "
            f"ottla connect restart {which}"
        )
        if not has_worker:
            remedy = f"Start a worker: ottla connect start{which.removeprefix(quote(name))}"
        needs: tuple[Need, ...] = (("read", "topic", f"{workers}-status"), ("read", "topic", f"{workers}-configs"))
        facts = {"workers": workers}
        yield Finding(WARNING, "OTTLA-CONNECTOR-FAILING", f"connector:{name}", text, remedy, facts, needs=needs)


def application_problems(applications: Iterable[FailedApplication], now_ms: int) -> Iterator[Finding]:
    """Report Streams applications that have crashed."""
    for name, error, time_ms in applications:
        ago = show_duration(max(0, now_ms - time_ms) / 1000)
        text = f"The Streams application {name} failed {ago} ago: {error.rstrip('.')}."
        remedy = f"Remove the cause, and start its workers again. {IF_RETIRED}"
        need: Need = ("read", "topic", name + REGISTRY_SUFFIX)  # the error may contain a record's data
        yield Finding(WARNING, "OTTLA-APPLICATION-FAILED", f"streams:{name}", text, remedy, needs=(need,))


def dead_letter_problems(found: Iterable[DeadLetters]) -> Iterator[Finding]:
    """Report the dead letters of connectors and applications. Those of queues are part of their progress."""
    for kind, name, topic, count in found:
        if count.value:
            owner = f"The {'connector' if kind == 'connector' else 'Streams application'} {name}"
            text = f"{owner} has {count.text('dead letter')} that nobody has retried."
            remedy = "Find out why the records failed: ottla streams dead PROGRAM. Then add --retry or --dismiss."
            if kind == "connector":
                remedy = retry_remedy(f"ottla connect dead {quote(name)}", topic, retry_group(topic))
            need: Need = ("describe", "topic", topic)
            yield Finding(WARNING, "OTTLA-DEAD-LETTERS", f"{kind}:{name}", text, remedy, needs=(need,))


def history_problems(topics: Iterable[IndexedTopic]) -> Iterator[Finding]:
    """Report indexed topics whose retention deletes records: as a warning if it is inherited, otherwise as advice."""
    for name, own, effective in topics:
        if loss := history_loss(name, effective):
            inherited = {**effective, **{config: value for config, value in UNLIMITED.items() if config in own}}
            is_chosen = own.get("retention.groups") or history_loss(name, inherited) is None
            need: Need = ("describe", "topic", name)
            yield Finding(ADVICE if is_chosen else WARNING, "OTTLA-RETENTION", f"topic:{name}", *loss, needs=(need,))


def captured_table_problems(problems: Iterable[tuple[str, str, str]]) -> Iterator[Finding]:
    """Report the topics of captured tables that lose rows, or have grown. Connect gives topic, text and remedy."""
    for topic, text, remedy in problems:
        yield Finding(WARNING, "OTTLA-RETENTION", f"topic:{topic}", text, remedy, needs=(("read", "topic", topic),))
