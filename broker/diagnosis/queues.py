"""Reports work queues that need an operator."""

from collections.abc import Iterator, Mapping, Sequence
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple

from ottla.common.dead_letters import PER_TOPIC, configured_topic
from ottla.common.messages import counted, some_of
from ottla.protocol.problems import Severity

from .findings import ADVICE, WARNING, Finding
from .readers import IDLE_S, reader_finding

if TYPE_CHECKING:
    from ottla.client.administration.queues import QueueDescription


class QueueGroup(NamedTuple):
    """A group of workers, with its settings and its queues at ``time_ms``."""

    name: str
    configs: Mapping[str, str]
    queues: Sequence["QueueDescription"]
    time_ms: int


def queue_problems(groups: Sequence[QueueGroup]) -> Iterator[Finding]:
    """Report queues that are stalled or abandoned, and dead letters that cannot be written or are mixed."""
    for group in groups:
        yield from _mixed_dead_letters(group)
        for queue in group.queues:
            for severity, code, text, remedy in _of_queue(queue, group.time_ms):
                finding = reader_finding(severity, code, queue.group, queue.topic, text, remedy)
                yield finding._replace(subject=f"queue:{queue.topic}")


def _mixed_dead_letters(group: QueueGroup) -> Iterator[Finding]:
    topics = [queue.topic for queue in group.queues]
    targets = {configured_topic(group.configs, topic) for topic in topics}
    if len(topics) > 1 and len(targets) == 1 and (target := targets.pop()):
        text = f"{group.name} sends the dead letters of {some_of(topics)} to {target}, whose readers see them all."
        change = f"ottla queue set -g {quote(group.name)} --dead-letters {quote(PER_TOPIC)}"
        remedy = f"Retry its dead jobs, and then give each topic its own: {change}"
        finding = reader_finding(ADVICE, "OTTLA-DEAD-LETTERS", group.name, target, text, remedy)
        yield finding._replace(needs=(*finding.needs, *(("describe", "topic", topic) for topic in topics)))


def _of_queue(queue: "QueueDescription", now_ms: int) -> Iterator[tuple[Severity, str, str, str]]:
    name = f"{queue.topic} for {queue.group}"
    show = f"ottla queue show {quote(queue.topic)} -g {quote(queue.group)}"
    age_s = 0.0 if queue.oldest_ms is None else (now_ms - queue.oldest_ms) / 1000
    if is_stalled := any(each.is_stalled for each in queue.partitions):
        text = f"{name} has so many keys with unfinished jobs, or delayed jobs, that later ones wait behind them."
        remedy = f"If jobs wait for retries, find out why they fail. Otherwise use more partitions. See: {show}"
        yield WARNING, "OTTLA-QUEUE-STALLED", text, remedy
    if queue.dying:
        text = f"{counted(queue.dying, 'dead job')} of {name} cannot be written to the dead-letter topic."
        yield WARNING, "OTTLA-QUEUE-STALLED", text, f"Find out if that topic can be written: {show}"
    if queue.waiting > queue.blocked and not (queue.held or is_stalled) and age_s > IDLE_S:
        text = f"No worker consumes {name}: {counted(queue.waiting, 'job')} wait, one for {age_s / 3600:.0f} hours."
        # Deleting the group would let its other topics deliver their finished jobs again.
        skip = f"ottla group seek {quote(queue.group)} -t {quote(queue.topic)} --to end"
        remedy = f"Start a worker. If nobody needs the jobs, stop the group's workers, and skip them: {skip}"
        yield ADVICE, "OTTLA-GROUP-IDLE", text, remedy
