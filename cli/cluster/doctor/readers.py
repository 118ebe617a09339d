"""Checks the progress of groups, and what retention deletes before they have read it."""

import asyncio
from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING

from ottla.client.administration.progress_texts import loss_warning, risk_warning
from ottla.common.messages import counted, visible
from ottla.protocol.mirrors import mirror_in
from ottla.protocol.progress import Progress, most_urgent_first

from ...progress import state_text
from .findings import ADVICE, WARNING, DoctorFinding
from .queues import IDLE_S

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.metadata import TopicMetadata


LOADING_PAUSES_S = (0.5,) * 6
"""The pauses in which coordinators may load their groups."""
READERS_MAX = 20
"""Further findings about readers are only counted."""


async def examine_readers(
    client: "Client", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]"
) -> list[DoctorFinding]:
    """Report the most urgent problems of groups, and count the others."""
    mirrored = {topic.name for topic in topics if mirror_in(topic.configs)}
    # Otherwise the findings about nodes have the reason why groups are missing.
    expects_all = all(node.details for node in cluster.nodes)
    pauses_s = list(LOADING_PAUSES_S) if expects_all and cluster.quorum_leader is not None else []
    measured = await client.admin.list_progress()
    while pauses_s and not measured.has_all_groups:
        await asyncio.sleep(pauses_s.pop())
        measured = await client.admin.list_progress()
    now_ms = client.cluster.time.now_ms()
    own = (each for each in measured.progress if each.members or each.topic not in mirrored)  # others read the source
    findings = [
        finding
        for each in sorted(own, key=most_urgent_first)
        for finding in reader_problems(each, now_ms, is_mirrored=each.topic in mirrored)
    ]
    if len(findings) > READERS_MAX:
        severity = WARNING if any(each.severity == WARNING for each in findings[READERS_MAX:]) else ADVICE
        what = f"Groups have {counted(len(findings) - READERS_MAX, 'more problem')}."
        findings[READERS_MAX:] = [DoctorFinding(severity, what, "List all: ottla group ls")]
    if expects_all and not measured.has_all_groups:
        findings.append(DoctorFinding(ADVICE, "The progress of some groups is unknown.", "List all: ottla group ls"))
    return findings


def reader_problems(progress: Progress, now_ms: int, *, is_mirrored: bool = False) -> Iterator[DoctorFinding]:
    """Yield what a group has lost or may lose in a topic, and whether it makes no progress."""
    group, topic = visible(quote(progress.group)), visible(progress.topic)
    name, show = f"{visible(progress.group)} in {topic}", f"ottla group show {group}"
    forget = f"Start a consumer of this topic. If the group has left it: ottla group forget {group} {topic}"
    if (loss := loss_warning(progress)) is not None:
        then = f"The warning ends an hour after the group has gone on. To see the partitions: {show}"
        yield DoctorFinding(WARNING, f"{name}: {loss}", then)
    if (risk := risk_warning(progress, now_ms)) is not None:
        setting = f"retention.{'bytes' if progress.risk == 'size' else 'ms'}=-1"
        keep = f"set {setting} in the source of the mirror." if is_mirrored else f"ottla topic set {topic} {setting}"
        then = f"Let the group catch up, or keep the records: {keep}"
        if progress.status == "unsubscribed":
            then = forget
        elif progress.risk == "offsets":
            then = f"Start its consumers before then. If nobody needs the group: ottla group rm {group}"
        yield DoctorFinding(WARNING, f"{name}: {risk}", then)
    what = f"{name}: {visible(state_text(progress))}."
    if progress.status == "stuck":
        where = "" if progress.host is None else f" {visible(progress.client or '')} on {visible(progress.host)}"
        yield DoctorFinding(WARNING, what, f"Read the log of its consumer{where}. To see the offset: {show}")
    elif progress.status == "blocked":
        yield DoctorFinding(WARNING, what, "Find the transaction: ottla txn ls")
    elif progress.status == "out-of-range":
        yield DoctorFinding(WARNING, what, f"Stop its consumers, and choose its offset with ottla group seek: {show}")
    elif progress.status == "unsubscribed":
        yield DoctorFinding(ADVICE, what, forget)
    elif (
        progress.status == "stopped"
        and progress.kind != "queue"
        and not progress.members
        and (progress.behind_s or 0) > IDLE_S
    ):
        yield DoctorFinding(ADVICE, what, f"Start its consumers. If nobody needs the group: ottla group rm {group}")
