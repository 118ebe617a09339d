"""Reports groups that make no progress, records that retention deletes unread, and dead letters that wait."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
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
IF_RETIRED = "If it will never run again, `ottla streams reset FILE` lists its state, and asks before it deletes that."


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
            yield from _losses(each, now_ms, is_mirrored=is_mirrored(each.topic))
            yield from _dead_jobs(each, stored_in)
            yield from (_finding(each, *stall) for stall in _stall(each, now_ms))


def _finding(progress: Progress, severity: Severity, code: str, text: str, remedy: str) -> Finding:
    text = f"{progress.group} in {progress.topic}: {text}"
    finding = reader_finding(severity, code, progress.group, progress.topic, text, remedy)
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


def _losses(progress: Progress, now_ms: int, *, is_mirrored: bool) -> Iterator[Finding]:
    group, topic = quote(progress.group), progress.topic
    if (loss := loss_warning(progress)) is not None:
        remedy = (
            f"The warning ends an hour after the group has gone on. To see the partitions: ottla group show {group}"
        )
        yield _finding(progress, WARNING, "OTTLA-UNREAD-DELETED", loss, remedy)
    if (risk := risk_warning(progress, now_ms)) is None:
        return
    at_risk = partial(_finding, progress, WARNING, "OTTLA-UNREAD-AT-RISK", risk)
    setting = f"retention.{'bytes' if progress.risk == 'size' else 'ms'}=-1"
    if progress.status == "unsubscribed":
        yield at_risk(_forget(progress))
    elif progress.risk == "offsets":
        yield at_risk(f"Start its consumers before then. If nobody needs the group: ottla group rm {group}")
    elif is_mirrored:
        yield at_risk(f"Let the group catch up, or keep the records: set {setting} in the source of the mirror.")
    else:
        keep = f"keep the records: ottla topic set {topic} {setting}"
        need: Need = ("alter-configs", "topic", topic)
        ask = f"Let the group catch up, or ask the owner of {topic} to {keep}"
        yield at_risk(f"Let the group catch up, or {keep}")._replace(if_denied=(need, ask))


def _dead_jobs(progress: Progress, stored_in: str) -> Iterator[Finding]:
    if (text := dead_warning(progress)) is None:
        return
    group, topic = quote(progress.group), progress.topic
    dead = partial(_finding, progress, WARNING, "OTTLA-DEAD-LETTERS", text)
    if not progress.dead:
        yield dead(f"Read the log of its workers. To keep such jobs: ottla queue set -g {group} --dead-letters TOPIC")
        return
    command = f"ottla queue dead {topic} -g {group}"
    # By default, the dead letters of a queue on another team's topic belong to that team.
    need: Need = ("read", "topic", stored_in)
    ask = (
        f"This user may not read them in {stored_in}. Ask a super user to look at them, and to retry them: {command}. "
        f"Then keep later ones in a topic of your own: ottla queue set -g {group} --dead-letters TOPIC"
    )
    remedy = retry_remedy(command, stored_in, queue_retry_group(topic, progress.group))
    yield dead(remedy)._replace(if_denied=(need, ask))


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
        remedy = f"Start a worker of this Streams application. It continues where it has stopped. {IF_RETIRED}"
        yield WARNING, APPLICATION_STOPPED, text, remedy
    elif status == "stopped" and progress.kind != "queue" and not progress.members and is_old:
        remedy = f"Start its consumers. If nobody needs the group: ottla group rm {group}"
        yield ADVICE, "OTTLA-GROUP-IDLE", text, remedy
