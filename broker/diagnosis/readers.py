"""Reports groups that make no progress, records that retention deletes unread, and dead letters that wait."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from shlex import quote

from ottla.client.administration.progress_texts import dead_warning, loss_warning, risk_warning, summary
from ottla.common.dead_letters import configured_topic, queue_retry_group
from ottla.common.messages import show_duration
from ottla.protocol.problems import Severity
from ottla.protocol.progress import Progress, most_urgent_first

from .findings import ADVICE, WARNING, Finding, Need

IDLE_S = 3_600
"""Records that wait for longer have probably no reader."""
RESTART_S = 60
"""The workers of an application may be away for this long, as during a deployment."""
APPLICATION_STOPPED = "OTTLA-APPLICATION-STOPPED"


def reader_finding(severity: Severity, code: str, group: str, topic: str, text: str, remedy: str) -> Finding:
    """Return a finding about a group in a topic."""
    needs: tuple[Need, ...] = (("describe", "group", group), ("describe", "topic", topic))
    return Finding(severity, code, f"group:{group}", text, remedy, {"group": group, "topic": topic}, needs=needs)


def reader_problems(
    rows: Iterable[Progress],
    now_ms: int,
    is_mirrored: Callable[[str], bool],
    group_configs: Mapping[str, Mapping[str, str]],
) -> Iterator[Finding]:
    """Report the problems of all groups, those of the most urgent group first."""
    notable = (
        each for each in rows if each.status != "caught-up" or each.expired or each.risk or each.dead or each.dropped
    )
    for each in sorted(notable, key=most_urgent_first):
        if each.members or not is_mirrored(each.topic):  # otherwise it reads the source
            stored_in = configured_topic(group_configs.get(each.group, {}), each.topic)
            found = (*_losses(each, now_ms, stored_in, is_mirrored=is_mirrored(each.topic)), *_stall(each, now_ms))
            for severity, code, text, remedy in found:
                text = f"{each.group} in {each.topic}: {text}"
                finding = reader_finding(severity, code, each.group, each.topic, text, remedy)
                yield _of_program(finding, each)


def _of_program(finding: Finding, progress: Progress) -> Finding:
    if progress.kind == "queue":
        return finding._replace(subject=f"queue:{progress.topic}")
    if finding.code == APPLICATION_STOPPED:  # one problem for all its inputs, and for its failure
        return finding._replace(subject=f"streams:{progress.group}", cause=f"streams:{progress.group}")
    return finding


def retry_remedy(command: str, topic: str, retry_group: str) -> str:
    """Return the remedy for dead letters that ``command`` lists. Other queues may share their ``topic``."""
    dismiss = f"ottla group seek {quote(retry_group)} -t {topic} --to end"
    return f"Find out why they failed: {command}. Then add --retry, or give them up: {dismiss}"


def _forget(progress: Progress) -> str:
    command = f"ottla group forget {quote(progress.group)} {progress.topic}"
    return f"Start a consumer of this topic. If the group has left it: {command}"


def _losses(
    progress: Progress, now_ms: int, stored_in: str, *, is_mirrored: bool
) -> Iterator[tuple[Severity, str, str, str]]:
    group, topic = quote(progress.group), progress.topic
    if (loss := loss_warning(progress)) is not None:
        remedy = (
            f"The warning ends an hour after the group has gone on. To see the partitions: ottla group show {group}"
        )
        yield WARNING, "OTTLA-UNREAD-DELETED", loss, remedy
    if (risk := risk_warning(progress, now_ms)) is not None:
        setting = f"retention.{'bytes' if progress.risk == 'size' else 'ms'}=-1"
        keep = f"set {setting} in the source of the mirror." if is_mirrored else f"ottla topic set {topic} {setting}"
        remedy = f"Let the group catch up, or keep the records: {keep}"
        if progress.status == "unsubscribed":
            remedy = _forget(progress)
        elif progress.risk == "offsets":
            remedy = f"Start its consumers before then. If nobody needs the group: ottla group rm {group}"
        yield WARNING, "OTTLA-UNREAD-AT-RISK", risk, remedy
    if (dead := dead_warning(progress)) is not None:
        remedy = retry_remedy(
            f"ottla queue dead {topic} -g {group}", stored_in, queue_retry_group(topic, progress.group)
        )
        if not progress.dead:
            remedy = f"Read the log of its workers. To keep such jobs: ottla queue set -g {group} --dead-letters TOPIC"
        yield WARNING, "OTTLA-DEAD-LETTERS", dead, remedy


def _stall(progress: Progress, now_ms: int) -> Iterator[tuple[Severity, str, str, str]]:
    group, status, is_old = quote(progress.group), progress.status, (progress.behind_s or 0) > IDLE_S
    waited_s = (progress.behind_s or 0) if progress.since_ms is None else max(0, now_ms - progress.since_ms) / 1000
    duration = "" if progress.since_ms is None else f" for {show_duration(waited_s)}"
    text, show = f"{summary(progress)}{duration}.", f"ottla group show {group}"
    if status == "stuck":
        where = "" if progress.host is None else f" {progress.client or ''} on {progress.host}"
        yield WARNING, "OTTLA-GROUP-STUCK", text, f"Read the log of its consumer{where}. To see the offset: {show}"
    elif status == "blocked":
        yield WARNING, "OTTLA-GROUP-STUCK", text, "Find the transaction: ottla txn ls"
    elif status == "out-of-range":
        remedy = f"Stop its consumers, and choose its offset with ottla group seek: {show}"
        yield WARNING, "OTTLA-GROUP-STUCK", text, remedy
    elif status == "unsubscribed":
        yield ADVICE, "OTTLA-GROUP-IDLE", text, _forget(progress)
    elif status == "stopped" and progress.kind == "streams" and waited_s > RESTART_S:
        # A worker that is killed, or runs out of memory, records no failure.
        remedy = (
            "Start a worker of this Streams application. If it is retired for good, delete its offsets, "
            f"without which it cannot continue where it stopped: ottla group rm {group}"
        )
        yield WARNING, APPLICATION_STOPPED, text, remedy
    elif status == "stopped" and progress.kind != "queue" and not progress.members and is_old:
        remedy = f"Start its consumers. If nobody needs the group: ottla group rm {group}"
        yield ADVICE, "OTTLA-GROUP-IDLE", text, remedy
