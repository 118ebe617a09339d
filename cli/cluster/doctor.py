"""`ottla doctor`: reports problems of a cluster, and how to solve them.

``examine`` derives findings from the nodes' descriptions, without I/O. The asynchronous checks query the cluster.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple

from msgspec import structs

from ottla.client.administration.acl_texts import resource_text
from ottla.client.administration.security_admin import users_with_old_password
from ottla.client.cluster.reachability import REMEDY
from ottla.client.errors import NotAuthorized, OttlaError, TopicNotFound
from ottla.common.addresses import is_loopback
from ottla.common.compiled import remedy_for
from ottla.common.dead_letters import PER_TOPIC, configured_topic
from ottla.common.messages import counted, some_of, visible
from ottla.protocol.addresses import Address
from ottla.protocol.features import BACKLOGS_LEVEL, HTTP_CERTIFICATES_LEVEL, RETIRE_NODE_LEVEL
from ottla.protocol.jobs import BLOCKED_MAX
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import INTERNAL_TOPICS, SHARE
from ottla.protocol.mirrors import STATE_PREFIX, mirror_in
from ottla.protocol.nodes import SECURE_REMEDY, describe_unprotected
from ottla.protocol.progress import Progress, loss_warning, most_urgent_first, risk_warning
from ottla.protocol.remote_storage import remote_problems
from ottla.protocol.security.hosts import host_error
from ottla.protocol.transactions import OPEN_STATES

from ..output import Output, show_document
from ..problems import EXIT_DONE, EXIT_FAILED
from ..progress import state_text
from ..sdk import advise, missing_permission, with_client
from .kafka_probe import is_for_this_network, kafka_addresses, probe_kafka
from .status import (
    automatic_replacement,
    awaits_upgrade,
    describe_stranger,
    describe_takeover,
    idle_voters,
    is_behind,
    lost_voters,
    replaced_nodes,
    spare_voters,
    voters_of,
)
from .unreachable import describe_after_fencing, unreachable_nodes
from .upgrade import is_usable, mixed_for_s, replaced_installations, responses_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.client.administration.queues import QueueDescription
    from ottla.client.client import Client
    from ottla.client.reports.mirrors import MirrorReport
    from ottla.protocol.metadata import BrokerEndpoint, PartitionMetadata, TopicMetadata
    from ottla.protocol.nodes import DescribeNodeResponse
    from ottla.protocol.security.requests import AclEntry
    from ottla.protocol.transactions import HangingTransaction, ListedTransaction

ERROR, WARNING, ADVICE = "error", "warning", "advice"


class DoctorFinding(NamedTuple):
    """A problem of the cluster. ``what`` says what is wrong, and ``then`` is the remedy.

    An ``error`` affects clients now, a ``warning`` may do so later. Even a healthy cluster may get ``advice``.
    """

    severity: str
    what: str
    then: str


# --- Certificates and secrets -----------------------------------------------------------------------------------------

DAY_MS = 86_400_000
SOON_DAYS = 21
"""Certificates of the cluster's own CA are renewed earlier, so one that ends so soon needs attention."""


def certificate_problems(cluster: "ClusterDescription", now_ms: int) -> Iterator[DoctorFinding]:
    """Yield the problems with certificates and secret files of all nodes that respond."""
    for node in cluster.nodes:
        tls = None if node.details is None else node.details.tls
        if tls is None:
            continue
        name = f"n{node.endpoint.broker_id}"
        for file in tls.exposed_files if tls.needed else ():
            what = f"{name} will not start again, because other users of its machine can read {file}."
            yield DoctorFinding(WARNING, what, f"Hide the file: chmod o-r {quote(file)}")
        if tls.expires_ms is None:
            if tls.problem:
                what = f"{name} does not accept TLS: {tls.problem}"
                yield DoctorFinding(ERROR if tls.needed else WARNING, what, "See docs/reference/security.md.")
            continue
        days = (tls.expires_ms - now_ms) // DAY_MS
        then = "Replace the files of tls.cert: the node notices it."
        if tls.problem:
            then = f"Its newest certificate was refused: {tls.problem}"
        if days < 0:
            yield DoctorFinding(ERROR, f"The certificate of {name} has expired.", then)
        elif days < SOON_DAYS:
            yield DoctorFinding(WARNING, f"The certificate of {name} expires in {days} days.", then)
        elif tls.problem:
            yield DoctorFinding(WARNING, f"{name} still uses an old certificate.", then)


# --- Work queues ------------------------------------------------------------------------------------------------------

GROUPS_MAX = 100
"""Further groups are not examined."""
DYING_PAUSES_S = (0.1,) * 20
"""For all queues together: the pauses in which dead letters that are being written may arrive."""
IDLE_S = 3_600
RETENTION, RETENTION_GROUPS = "retention.ms", "retention.groups"

QueueProblem = tuple[bool, str, str]
"""A problem of a queue: whether it is urgent, what is wrong, and the remedy."""


async def queue_problems(client: "Client", mirrored: Collection[str] = ()) -> list[QueueProblem]:
    """Return the problems of all reachable queues. ``mirrored`` topics are skipped for groups without members."""
    try:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        described = await asyncio.gather(*map(client.admin.describe_group, groups[:GROUPS_MAX]))
    except NotAuthorized as error:
        return [_not_examined("Queues were", error)]
    except OttlaError:
        return []  # the findings about nodes have the reason
    now_ms = client.cluster.time.now_ms()
    problems: list[QueueProblem] = []
    pauses_s = list(DYING_PAUSES_S)
    if len(groups) > GROUPS_MAX:
        what = f"Only the queues of {GROUPS_MAX} of {len(groups):,} groups were examined."
        problems.append((False, what, "List all: ottla queue ls"))
    for group in described:
        topics = list(dict.fromkeys(partition.topic for partition in group.partitions))
        problems += await _mixed_dead_letters(client, group.group_id, topics)
        for topic in topics:
            if topic in mirrored and not group.members:
                continue  # its workers run in the source
            try:
                queue = await client.admin.describe_queue(topic, group.group_id)
                while queue.dying and pauses_s:
                    await asyncio.sleep(pauses_s.pop())
                    queue = await client.admin.describe_queue(topic, group.group_id)
            except NotAuthorized as error:
                problems.append(_not_examined(f"{visible(topic)} for {visible(group.group_id)} was", error))
                continue
            except OttlaError:
                continue
            problems += _problems(queue, now_ms)
    return problems


async def _mixed_dead_letters(client: "Client", group: str, topics: Sequence[str]) -> list[QueueProblem]:
    """Return a problem if a group sends the dead letters of several topics to one topic, whose readers see them all."""
    if len(topics) < 2:
        return []
    try:
        configs = {entry.name: entry.value for entry in await client.admin.group_config(group)}
    except NotAuthorized as error:
        return [_not_examined(f"The dead letters of {visible(group)} were", error)]
    except OttlaError:
        return []
    if len(targets := {configured_topic(configs, topic) for topic in topics}) > 1 or "" in targets:
        return []
    what = (
        f"{visible(group)} sends the dead letters of {some_of(topics)} to {targets.pop()}, whose readers see them all."
    )
    change = f"ottla queue set -g {visible(quote(group))} --dead-letters {quote(PER_TOPIC)}"
    return [(False, what, f"Retry its dead jobs, and then give each topic its own: {change}")]


def _not_examined(subject: str, error: NotAuthorized) -> QueueProblem:
    return True, f"{subject} not examined: {visible(str(error.args[0])).rstrip('.')}.", advise(error, "") or ""


def _problems(queue: "QueueDescription", now_ms: int) -> Iterator[QueueProblem]:
    name = f"{visible(queue.topic)} for {visible(queue.group)}"
    show = f"ottla queue show {visible(quote(queue.topic))} -g {visible(quote(queue.group))}"
    age_s = 0.0 if queue.oldest_ms is None else (now_ms - queue.oldest_ms) / 1000
    stalled = [each for each in queue.partitions if each.is_stalled]
    if any(each.blocked >= BLOCKED_MAX for each in stalled):
        what = (
            f"{name} has {BLOCKED_MAX:,} jobs in a partition that wait for their keys, so other keys wait behind them."
        )
        yield True, what, f"Find the keys that block, and let their jobs finish or reject them: {show}"
    if queue.dying:
        what = f"{counted(queue.dying, 'dead job')} of {name} cannot be written to the dead-letter topic."
        yield True, what, f"Find out if that topic can be written: {show}"
    if queue.waiting > queue.blocked and not (queue.held or stalled) and age_s > IDLE_S:
        what = f"No worker consumes {name}: {counted(queue.waiting, 'job')} wait, one for {age_s / 3600:.0f} hours."
        group = visible(quote(queue.group))
        yield False, what, f"Start a worker. If nobody needs the jobs, delete the progress: ottla group rm {group}"
    if any(each.blocked < BLOCKED_MAX for each in stalled):
        what = f"{name} has so many delayed jobs that later ones wait behind them."
        yield True, what, "If they wait for retries, find out why they fail. Otherwise use more partitions."


# --- The progress of readers ------------------------------------------------------------------------------------------

LOADING_PAUSES_S = (0.5,) * 6
"""The pauses in which coordinators may load their groups."""
READERS_MAX = 20
"""Further findings about readers are only counted."""


async def _readers(
    client: "Client", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]"
) -> list[DoctorFinding]:
    mirrored = {topic.name for topic in topics if mirror_in(topic.configs)}
    # Otherwise the findings about nodes have the reason why groups are missing.
    expects_all = all(node.details and node.details.open_level >= BACKLOGS_LEVEL for node in cluster.nodes)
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


# --- Collecting and printing findings ---------------------------------------------------------------------------------

FREE_BYTES_LOW = 1 << 30
FREE_BYTES_FULL = 1 << 20
"""With less free space than this above its reserve, a node refuses batches of the default maximum size."""
NAMES_MAX = 5
REPLICAS_ADVISED = 3
OVERDUE_S = 10
"""After its timeout, a transaction has this long to end."""


def show_doctor(servers: str, output: Output, *, strict: bool = False) -> int:
    """Print the findings, the worst first. The exit code is 1 if one is an error, or with ``strict`` a warning."""
    findings = with_client(servers, _collect_findings)
    order = (ERROR, WARNING, ADVICE)
    findings.sort(key=lambda finding: order.index(finding.severity))
    if output is not Output.table:
        show_document([finding._asdict() for finding in findings], output)
    elif not findings:
        print("No problems found.")
    for finding in findings if output is Output.table else ():
        print(f"{finding.severity:<8} {finding.what}\n{'':<8} {finding.then}")
    failing = (ERROR, WARNING) if strict else (ERROR,)
    return EXIT_FAILED if any(finding.severity in failing for finding in findings) else EXIT_DONE


async def _collect_findings(client: "Client") -> list[DoctorFinding]:
    cluster = await describe_after_fencing(client)
    if not (unreachable := unreachable_nodes(cluster)):
        return await _examine_reachable(client, cluster)
    # The other checks would take these nodes for lost, and could advise a recovery of a healthy quorum.
    return [
        *(DoctorFinding(ERROR, text, REMEDY) for text in unreachable.values()),
        *_external_http(cluster),
        DoctorFinding(WARNING, "Nothing else was examined.", "Run ottla doctor where it reaches all nodes."),
    ]


async def _examine_reachable(client: "Client", cluster: "ClusterDescription") -> list[DoctorFinding]:
    topics = await _with_cluster_min_insync(client, await client.admin.list_topics())
    transactions, hanging = await client.admin.list_transactions(), await client.admin.list_hanging_transactions()
    tried = [node.endpoint for node in cluster.nodes if is_for_this_network(node.endpoint) and node.details is not None]
    # otherwise the mode cannot be determined
    has_quorum = cluster.quorum_leader is not None and spare_voters(cluster) >= 0
    mode = await client.admin.security_mode() if has_quorum else None
    known_id = None if mode in (None, "on") else cluster.cluster_id
    problems = await asyncio.gather(*(probe_kafka(endpoint, known_id, client.cluster.tls) for endpoint in tried))
    advertised = {int(endpoint.broker_id): problem for endpoint, problem in zip(tried, problems, strict=True)}
    now_ms = client.cluster.time.now_ms()
    findings = [
        *examine(cluster, topics, advertised),
        *certificate_problems(cluster, now_ms),
        *_overdue(transactions.transactions, now_ms),
        *_hanging(hanging.transactions),
        *await _applications(client, topics),
        *await _readers(client, cluster, topics),
        *_role_problems(cluster),
        *await _mirrors(client, topics),
    ]
    responding = dict(responses_of(cluster))  # the others have a finding already
    for number, problem in sorted({**hanging.unanswered, **transactions.unanswered}.items()):
        if number in responding:
            findings.append(
                DoctorFinding(WARNING, f"The transactions of n{number} were not examined: {problem}", "Try again.")
            )
    if mode == "open" and await client.admin.list_acls():  # as after a restore
        what = "The cluster is open: it has permissions, but does not check them. Every client may do everything."
        findings.append(DoctorFinding(ADVICE, what, "To check them: ottla secure trial, then ottla secure on"))
    if mode is not None:
        findings += await _old_passwords(client)
        findings += unmatchable_acls(await client.admin.list_acls())
    return [*findings, *await _hidden(client)]


async def _with_cluster_min_insync(
    client: "Client", topics: "tuple[TopicMetadata, ...]"
) -> "tuple[TopicMetadata, ...]":
    """Return ``topics`` with the cluster's min.insync.replicas filled in as the default, if it is readable."""
    with suppress(NotAuthorized):
        for entry in await client.admin.broker_config():
            if (entry.name, entry.source) == ("min.insync.replicas", "cluster"):
                return tuple(
                    structs.replace(each, configs={entry.name: entry.value, **each.configs}) for each in topics
                )
    return topics


def unmatchable_acls(entries: "Iterable[AclEntry]") -> list[DoctorFinding]:
    """Return a finding for each ACL entry whose host can match no client. Earlier releases stored any text."""
    findings = []
    for entry in entries:
        if (reason := host_error(entry.host)) is not None:
            who, resource, denies = entry.principal, resource_text(entry), entry.permission == "deny"
            what = f"The ACL entry '{entry.permission} {who} {entry.operation} {resource}' never matches: {reason}."
            revoke = f"ottla acl revoke {quote(who)} {entry.operation} {quote(resource)} --host {quote(entry.host)}"
            then = f"Grant it again with an address or a network. Then: {revoke}{' --deny' if denies else ''}"
            findings.append(DoctorFinding(WARNING if denies else ADVICE, visible(what), visible(then)))
    return findings


async def _applications(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    mirrored = {topic.name for topic in topics if mirror_in(topic.configs)}
    own = tuple(topic for topic in topics if topic.name not in mirrored)
    queues = await queue_problems(client, mirrored)
    return [
        *(DoctorFinding(WARNING if soon else ADVICE, what, then) for soon, what, then in queues),
        *await _connectors(client, own),
        *await _captured_tables(client, own),
        *await _expiring_histories(client, own),
    ]


async def _expiring_histories(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report key-indexed topics whose retention deletes records: as a warning if it is inherited, else as advice."""
    from ottla.client.administration.configs import history_loss

    findings, unlimited = [], {RETENTION: "-1", "retention.bytes": "-1", RETENTION_GROUPS: ""}
    # The results of Django's tasks are meant to expire, and their workers set the retention.
    results = {topic.name.removesuffix(".later") for topic in topics if topic.name.endswith("results.later")}
    for topic in (each for each in topics if each.name not in results):
        if not is_indexed(topic.configs) or all(topic.configs.get(name, "") == unlimited[name] for name in unlimited):
            continue
        try:
            values = {entry.name: entry.value for entry in await client.admin.topic_config(topic.name)}
        except OttlaError as error:
            what = f"The retention of {topic.name} was not examined: {visible(str(error.args[0])).rstrip('.')}."
            findings.append(DoctorFinding(ADVICE, what, f"To see it: ottla topic show {topic.name}"))
            continue
        if loss := history_loss(topic.name, values):
            inherited = values | {name: value for name, value in unlimited.items() if name in topic.configs}
            is_chosen = topic.configs.get(RETENTION_GROUPS) or history_loss(topic.name, inherited) is None
            findings.append(DoctorFinding(ADVICE if is_chosen else WARNING, visible(loss[0]), loss[1]))
    return findings


async def _hidden(client: "Client") -> list[DoctorFinding]:
    """Report what was not examined because the user may not see it."""
    refusals = (
        (ERROR, "topics", await missing_permission(client, "describe", "topic")),
        (WARNING, "groups", await missing_permission(client, "describe", "group")),
        (WARNING, "transactions", await missing_permission(client, "describe", "transactional-id")),
        (WARNING, "hanging transactions", await missing_permission(client, "read", "topic")),
    )
    return [
        DoctorFinding(severity, f"Not all {what} were examined: {str(error.args[0]).rstrip('.')}.", error.hint)
        for severity, what, error in refusals
        if error is not None
    ]


def examine(
    cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]", kafka: Mapping[int, str | None]
) -> list[DoctorFinding]:
    """Return the findings that need no further request: about nodes, the quorum, partitions and topics.

    ``kafka`` maps the id of each probed node to the problem with its Kafka port, or to None if the port works.
    """
    gone = [node for node in cluster.nodes if _has_left(node, cluster, topics)]
    cluster = replace(
        cluster, nodes=tuple(node for node in cluster.nodes if node not in gone and not _is_removed_soon(node, cluster))
    )
    return [
        *_left_behind(gone, cluster),
        *_outliers(cluster),
        *_nodes(cluster, topics),
        *_external_http(cluster),
        *_balance(cluster),
        *_remote_store(cluster),
        *_quorum(cluster),
        *_partitions(cluster, topics),
        *_topics(cluster, topics),
        *_kafka(cluster, kafka),
        *_installations(cluster),
        *_unprotected(cluster),
        *_clocks(cluster),
        *_second_secret(cluster),
        *_exempt_http(cluster),
    ]


def _exempt_http(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    if names := [f"n{number}" for number, details in responses_of(cluster) if details.tls and details.tls.exempts_http]:
        what = f"{_few_have(names)} tls.client.auth=required, but HTTP clients and the SDK need no certificate."
        finalize = "" if is_usable(cluster, HTTP_CERTIFICATES_LEVEL) else "ottla upgrade finalize, and "
        then = f"Give each of them one. Then: {finalize}ottla config set tls.client.auth.http=true"
        yield DoctorFinding(WARNING, what, then)


def _second_secret(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    described = (node.details.tls for node in cluster.nodes if node.details and node.details.tls)
    seen = [tls.other_ca_users for tls in described if tls.other_ca_users is not None]
    then = "Before you remove the old secret, replace its certificates: ottla cert client USER --secret-file NEW"
    if users := sorted({visible(user) for users in seen for user in users}):
        what = f"Since the nodes started, certificates of secret.file.previous have logged in: {', '.join(users)}."
        yield DoctorFinding(WARNING, what, then)
    elif seen:
        yield DoctorFinding(ADVICE, "The secret is being changed. Client certificates end with their secret.", then)


async def _old_passwords(client: "Client") -> list[DoctorFinding]:
    if not (users := [*map(visible, await users_with_old_password(client.cluster))]):
        return []
    then = f"When all programs have the new one: ottla user passwd {quote(users[0])} --drop-old"
    return [DoctorFinding(WARNING, f"The old password of {_few(users)} is still valid.", then)]


def _unprotected(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    if what := describe_unprotected(node.details for node in cluster.nodes):
        yield DoctorFinding(WARNING, what, SECURE_REMEDY)


def _clocks(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    for number, details in responses_of(cluster):
        if details.clock is not None:
            yield DoctorFinding(WARNING, details.clock.describe(f"n{number}"), details.clock.remedy)


def _installations(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    if replaced := replaced_installations(cluster):
        yield DoctorFinding(ERROR, *replaced)
    names: dict[str, list[str]] = {}
    for number, details in responses_of(cluster):
        if details.why_interpreted is not None:
            names.setdefault(details.why_interpreted, []).append(f"n{number}")
    for reason, nodes in names.items():
        what = f"{_few_have(nodes)} an interpreted data path: {visible(reason)}."
        yield DoctorFinding(ADVICE, what, remedy_for(reason))


def _overdue(transactions: "Iterable[ListedTransaction]", now_ms: int) -> Iterator[DoctorFinding]:
    for each in transactions:
        late_s = 0 if each.started_ms is None else (now_ms - each.started_ms - each.timeout_ms) / 1000
        if each.state in OPEN_STATES and late_s > OVERDUE_S:
            name = visible(quote(each.transactional_id))
            what = f"The transaction of {name} should have ended {late_s:.0f} s ago. Readers wait for it."
            yield DoctorFinding(ERROR, what, f"Start the nodes that lead its partitions: ottla txn show {name}")


def _hanging(transactions: "Iterable[HangingTransaction]") -> Iterator[DoctorFinding]:
    for each in transactions:
        partition_name = f"{each.topic}:{each.partition}"
        what = (
            f"No coordinator knows a transaction in {partition_name}. Readers stop at its offset {each.first_offset}."
        )
        then = (
            "Its node will abort it, which discards its records. To do it now: "
            f"ottla txn abort {partition_name} --producer {each.producer_id}"
        )
        yield DoctorFinding(ERROR, what, then)


def _is_removed_soon(node: "NodeDescription", cluster: "ClusterDescription") -> bool:
    """Return whether a node was replaced automatically and has no replicas left, so the controller will remove it."""
    replaced = automatic_replacement(cluster, node.endpoint.broker_id)
    return replaced is not None and not replaced.replicas


def _has_left(node: "NodeDescription", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> bool:
    """Return whether a drained or replaced node is stopped, has no replicas, and needs a command to be removed."""
    number = node.endpoint.broker_id
    is_replaced = cluster.balance is not None and cluster.balance.replacement_of(number) is not None
    if node.details is not None or not (node.endpoint.drained or is_replaced) or automatic_replacement(cluster, number):
        return False
    if number in voters_of(cluster) and not is_usable(cluster, RETIRE_NODE_LEVEL):
        return False
    return not any(number in partition.replicas for topic in topics for partition in topic.partitions)


def _left_behind(gone: "list[NodeDescription]", cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    for node in gone if is_usable(cluster, RETIRE_NODE_LEVEL) else ():
        number = node.endpoint.broker_id
        what = f"n{number} is stopped and has no replicas, but still belongs to the cluster."
        yield DoctorFinding(ADVICE, what, f"To remove it: ottla node decommission {number}")


# --- Connectors -------------------------------------------------------------------------------------------------------

CONNECTORS_S = 5.0
"""The time for reading the topics of a worker group, whose partitions may have no leader."""


async def _connectors(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report the failing connectors of each worker group whose internal topics are among ``topics``."""
    names = {topic.name for topic in topics}
    groups = sorted(name.removesuffix("-work") for name in names if name.endswith("-work"))
    found = (_of_workers(client, group) for group in groups if {f"{group}-configs", f"{group}-status"} <= names)
    return [finding for findings in await asyncio.gather(*found) for finding in findings]


async def _captured_tables(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    from .expiring_tables import expiring_tables

    problems = await expiring_tables(client, topics)
    return [DoctorFinding(WARNING if loses else ADVICE, visible(what), then) for loses, what, then in problems]


async def _of_workers(client: "Client", group: str) -> list[DoctorFinding]:
    from ottla.connect.tasks.supervisor import ConnectorStatus
    from ottla.connect.workers.groups import DEFAULT_GROUP, group_of
    from ottla.connect.workers.overview import overview

    option = "" if group == DEFAULT_GROUP else f" --group {group}"
    try:
        async with asyncio.timeout(CONNECTORS_S):
            connectors = (await overview(client, group_of(group))).connectors
    except (OttlaError, TimeoutError) as error:
        reason = visible(str(error.args[0])).rstrip(".") if error.args else "its topics were not read in time"
        what = f"The connectors of the worker group {group} were not examined: {reason}."
        return [DoctorFinding(ADVICE, what, f"To see them: ottla connect ls{option}")]
    findings = []
    for name, each in connectors.items():
        # Workers of earlier releases report no failure, but a trace until the next attempt.
        problems = [task.failure or task.summary for task in each.tasks.values()]
        problem = next(filter(None, problems), "").partition("\n")[0].rstrip(".")
        if problem and each.state not in (ConnectorStatus.PAUSED, ConnectorStatus.STOPPED):
            command = "restart" if each.state is ConnectorStatus.FAILED else "show"
            then = "Remove the cause, then" if command == "restart" else "It tries again. To see its tasks"
            what = visible(f"The connector {name} fails: {problem}.")
            findings.append(
                DoctorFinding(WARNING, what, visible(f"{then}: ottla connect {command} {quote(name)}{option}"))
            )
    return findings


# --- Mirrors ----------------------------------------------------------------------------------------------------------

MIRRORS_S = 5.0
"""The time for reading the state of a mirror, whose partition may have no leader."""


def _role_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    what = f"This cluster's role: {cluster.site.summary}."
    if cluster.site.switch:
        yield DoctorFinding(ERROR, what, "If the switch was interrupted: ottla mirror switch --cancel")
    elif cluster.site.role == "deposed":
        yield DoctorFinding(ERROR, what, "ottla mirror run makes it the standby. See its log, and: ottla mirror show")


async def _mirrors(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    mirrors = sorted({mirror_in(topic.configs) for topic in topics} - {""})
    names = {topic.name for topic in topics}
    found = await asyncio.gather(*(_examine_mirror(client, mirror, names) for mirror in mirrors))
    return [DoctorFinding(each.severity, visible(each.what), visible(each.then)) for some in found for each in some]


async def _examine_mirror(client: "Client", name: str, topics: Collection[str]) -> list[DoctorFinding]:
    from ottla.client.reports.mirrors import describe_mirror

    try:
        async with asyncio.timeout(MIRRORS_S):
            if STATE_PREFIX + name not in topics:  # the error tells a hidden topic from a deleted one
                await client.admin.describe_topic(STATE_PREFIX + name, current=True)
            return [*_mirror_problems(await describe_mirror(client, name, topics))]
    except TopicNotFound:
        what = f"Topics of the mirror {name} are read-only, but its state in {STATE_PREFIX}{name} is missing."
        return [DoctorFinding(ERROR, what, f"Start the mirror again: ottla mirror run --name {name}")]
    except (OttlaError, TimeoutError) as error:
        reason = str(error.args[0]).rstrip(".") if error.args else "its state was not read in time"
        hint = advise(error, "") if isinstance(error, NotAuthorized) else None
        then = hint or f"To see it: ottla mirror show --name {name}"
        return [DoctorFinding(WARNING, f"The mirror {name} was not examined: {reason}.", then)]


def _mirror_problems(report: "MirrorReport") -> Iterator[DoctorFinding]:
    show = f"ottla mirror show --name {report.name}"
    if report.state == "running" and report.is_lagging:  # in the other states, a notice has the cause
        since = (
            "has had no complete cut for" if report.cut_age_s is not None else "has not finished its first copy after"
        )
        what = f"The mirror {report.name} {since} {report.lag_s:,.0f} s."
        yield DoctorFinding(ERROR, what, f"A failover now would lose data. To see what is behind: {show}")
    promoted = set(report.promoted)
    for notice in report.notices:
        # Records that the source gets after a promotion never arrive. A healthy mirror may have the other notices.
        severity = ERROR if notice.blocks else ADVICE if promoted.isdisjoint(notice.topics) else WARNING
        yield DoctorFinding(severity, f"Mirror {report.name}: {notice.problem}", notice.remedy or f"See: {show}")


# --- Nodes and quorum -------------------------------------------------------------------------------------------------


def _outliers(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    for each in cluster.outliers.values():
        yield DoctorFinding(WARNING if each.is_degraded else ERROR, visible(each.describe()), each.remedy)


def _nodes(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    replaced = replaced_nodes(cluster)
    there = ["{}:{}".format(*each.endpoint.internal_address) for each in cluster.nodes if each.details is not None]
    for node in cluster.nodes:
        if node.other_cluster is not None:
            then = (
                "The node there has lost its disk, and formed a cluster of its own. Stop it, and move its data "
                "directory aside: it has the only copy of what clients wrote there. "
                f"Then start it with the cluster's secret and --join {','.join(there)}"
            )
            yield DoctorFinding(ERROR, describe_stranger(node), then)
        elif new := replaced.get(node.endpoint.broker_id):
            old = node.endpoint.broker_id
            then = f"Move the replicas of n{old} to other nodes, and remove it: ottla node decommission {old}"
            if (automatic := automatic_replacement(cluster, old)) is not None:
                then = describe_takeover(automatic, cluster)
            yield DoctorFinding(
                WARNING, f"n{old} is gone: n{new} runs at its address, with another data directory.", then
            )
        else:
            yield from _node(node, cluster, topics)
    for number, unsettled in cluster.unsettled.items():
        yield DoctorFinding(WARNING, unsettled.describe(number), unsettled.remedy)
    yield from _releases(cluster)


def _external_http(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    names: dict[tuple[str, int] | None, list[str]] = {}
    for node in cluster.nodes:
        if not node.endpoint.fenced:
            names.setdefault(node.endpoint.http_external, []).append(f"n{node.endpoint.broker_id}")
    for address, nodes in names.items():
        if address is None and len(names) > 1:
            then = "Clients of the other network get its internal address. Set http.external.listen on all nodes."
            yield DoctorFinding(ERROR, f"{_few_have(nodes)} no external HTTP port, but other nodes have one.", then)
        elif address is not None and len(nodes) > 1:
            then = "A client must reach each node by an address of its own. Set http.external.advertise."
            yield DoctorFinding(ERROR, f"{_few(nodes)} all send external clients to {address[0]}:{address[1]}.", then)


def _balance(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    for problem in () if cluster.balance is None else cluster.balance.problems():
        yield DoctorFinding(WARNING, problem.text, problem.remedy)


def _remote_store(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    stores = {node.details.node_id: node.details.remote for node in cluster.nodes if node.details}
    for problem in remote_problems(stores):
        yield DoctorFinding(ERROR if problem.is_urgent else WARNING, problem.text, problem.remedy)


def _releases(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    responses = responses_of(cluster)
    versions = sorted({advertised.version for _, advertised in responses})
    newest = max((advertised.levels for _, advertised in responses), default=None)
    older = [f"n{number}" for number, advertised in responses if advertised.levels != newest]
    if len(versions) > 1:
        yield DoctorFinding(
            WARNING, f"Nodes run different releases: {', '.join(versions)}.", "Update all to the newest one."
        )
    elif mixed_for_s(cluster) is not None:
        what = f"{_few(older)} {'runs' if len(older) == 1 else 'run'} an older release than the other nodes."
        yield DoctorFinding(WARNING, what, "Update all to the newest one. To see what is missing: ottla upgrade status")


def _is_repair_held_back(cluster: "ClusterDescription", ignored: Collection[str] = ()) -> bool:
    problems = () if cluster.balance is None else cluster.balance.problems()
    return any(each.name not in ("disk_full", "directory_full", *ignored) for each in problems)


def _describe_repair(node: int, cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> str:
    held = [partition for topic in topics for partition in topic.partitions if node in partition.replicas]
    if not held:
        return "It has no replicas"
    if any(each.move == "repair" and node in each.removing for each in held):
        return "Others are rebuilding its replicas"
    if _is_repair_held_back(cluster):
        return "Automatic repairs are held back: see the warning below"
    return "After auto.balance.away.ms, others rebuild its replicas"


def _node(
    node: "NodeDescription", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]"
) -> Iterator[DoctorFinding]:
    name, endpoint, details = f"n{node.endpoint.broker_id}", node.endpoint, node.details
    address = f"{endpoint.host}:{endpoint.port}"
    outlier = cluster.outliers.get(endpoint.broker_id)
    # A node that has stopped since its demotion must be reported as well.
    is_explained = outlier is not None and not (outlier.is_degraded and endpoint.fenced)
    if details is None and not is_explained:
        reason = f": {node.problem.rstrip('.')}" if node.problem else ""
        then = "Start it, or read its log."
        if cluster.quorum_leader is None:
            then += " If it runs on an empty directory, it waits for a quorum: check that its disk is mounted."
        elif endpoint.drained:
            then = f"Start it. If it is not to come back, move its replicas away: ottla node decommission {name[1:]}"
        elif cluster.balance is not None and cluster.balance.mode != "off":
            replicas = _describe_repair(endpoint.broker_id, cluster, topics)
            then += f" {replicas}. If it is gone for good: ottla node decommission {name[1:]}"
        yield DoctorFinding(ERROR, f"{name} at {address} does not answer{reason}.", then)
    elif endpoint.fenced and not is_explained:
        then = "It leads nothing until its heartbeats reach the controller. Read its log, and check the network."
        yield DoctorFinding(ERROR, f"{name} answers, but is fenced.", then)
    if endpoint.drained and details is not None:
        yield DoctorFinding(
            ADVICE,
            f"{name} is drained: it leads no partition that another node can lead.",
            f"To end this: ottla node undrain {name[1:]}",
        )
    if details is not None:
        yield from _disk(name, details.free_bytes if details.room_bytes is None else details.room_bytes)
        if details.founds_alone and len({other.endpoint.internal_address[0] for other in cluster.nodes}) > 1:
            what = f"{name} has no other nodes in --join. Without its disk, it could found a second cluster."
            yield DoctorFinding(ADVICE, what, "Name the other nodes in its setting join, for its next start.")
        yield from _replica_problems(name, details)


def _replica_problems(name: str, details: "DescribeNodeResponse") -> Iterator[DoctorFinding]:
    for path in details.replaced_directories:
        what = f"{name} found {path} empty in the last day, and copies its replicas there."
        yield DoctorFinding(ADVICE, what, "Unless that is a new disk, mount the old one and restart the node.")
    if details.dropped:
        what = f"{name} has dropped committed records that a new leader lacked: {_few(list(details.dropped))}."
        then = (
            "These directories may have the last copy. Print their files with ottla log dump -r, write the "
            "records again, and then move the directories out of log.dirs."
        )
        yield DoctorFinding(WARNING, what, then)
    if details.quarantined:
        what = f"{name} has quarantined damaged logs: {_few(list(details.quarantined))}."
        then = "Check the disk. Keep them unless another replica has their records: an unclean election loses some."
        yield DoctorFinding(ADVICE, what, then)
    if details.files_problem:
        then = "Raise its hard limit (ulimit -Hn, or LimitNOFILE of systemd) and restart it, or add nodes."
        yield DoctorFinding(ERROR, f"{name}: {details.files_problem}.", then)
    if details.differing:
        what = f"{name} has other records than another replica of {_few(list(details.differing))}."
        yield DoctorFinding(ERROR, what, "See how they differ: ottla topic scrub TOPIC")
    if count := details.offline_replicas:
        what = f"{name} has {counted(count, 'offline replica')}: {details.offline_reason.rstrip('.')}."
        yield DoctorFinding(ERROR, what, "Its log names each of them with partition.offline.")


def _disk(name: str, free_bytes: int) -> Iterator[DoctorFinding]:
    then = (
        "Add a disk or a node, or move replicas: ottla rebalance. Otherwise shorten retention.ms or retention.bytes, "
        "which deletes the oldest records for good, since a full disk keeps no trash. Delete nothing in log.dirs. "
        "Move *-quarantined directories to another disk: they may have the last copy of records."
    )
    if free_bytes < FREE_BYTES_FULL:
        yield DoctorFinding(ERROR, f"{name} refuses records, because its disk is full up to the reserve.", then)
    elif free_bytes < FREE_BYTES_LOW:
        yield DoctorFinding(WARNING, f"{name} has {free_bytes >> 20} MiB of disk left above its reserve.", then)


def _quorum(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    if cluster.quorum_leader is None:
        then = (
            "Start the voters: a majority must run and reach each other. Until then no topic can be created or moved. "
            "If a majority is lost for good, a recovery gives up the changes and records that only those nodes have. "
            "This shows what is left, and changes nothing: ottla quorum recover"
        )
        yield DoctorFinding(ERROR, "The metadata quorum has no leader.", then)
    for problem in lost_voters(cluster):
        yield DoctorFinding(WARNING, problem, 'See "A disk is lost" in docs/troubleshooting.md.')
    voters = voters_of(cluster)
    if len(voters) > 1 and len(voters) % 2 == 0:
        what = f"The quorum has {len(voters)} voters, which tolerate no more failures than {len(voters) - 1}."
        yield DoctorFinding(ADVICE, what, "Start one more node: it becomes a voter automatically.")
    if len(voters) > 2 and spare_voters(cluster) <= 0:
        then = "Start the inactive voters, or a new node: it replaces a voter that is unreachable for 5 min."
        if cluster.outliers.keys() >= {*idle_voters(cluster)}:
            then = "Stop no other voter until the half-working one is repaired."
        yield DoctorFinding(WARNING, f"None of the quorum's {len(voters)} voters may fail.", then)


# --- Partitions and topics --------------------------------------------------------------------------------------------


def _partitions(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    partitions = [(f"{topic.name}-{p.partition}", topic, p) for topic in topics for p in topic.partitions]
    yield from _leaderless(cluster, {name: p.replicas for name, _, p in partitions if p.leader is None})
    starved = [name for name, topic, p in partitions if p.leader is not None and len(p.isr) < _min_insync(topic, p)]
    if starved:
        then = f"Writes with acks=all fail there. {_remedy_for_starved(cluster)}"
        yield DoctorFinding(ERROR, f"{_few_have(starved)} fewer in-sync replicas than min.insync.replicas.", then)
    behind = [name for name, _, p in partitions if p.leader is not None and is_behind(p) and name not in starved]
    if behind:
        then = _remedy_for_missing(cluster, [p for _, _, p in partitions if p.leader is not None])
        yield DoctorFinding(WARNING, f"{_few_have(behind)} replicas that are not in sync (under-replicated).", then)
    if not behind and not starved:  # leaders cannot move back before their replicas have caught up
        yield from _leader_imbalance(cluster, topics)


def _remedy_for_starved(cluster: "ClusterDescription") -> str:
    if any(node.details is None and node.endpoint.broker_id not in cluster.outliers for node in cluster.nodes):
        return "Start the nodes that are down, or lower min.insync.replicas."
    if cluster.outliers:
        return f"Repair {_few([f'n{number}' for number in cluster.outliers])}: see the finding about it."
    return "All nodes run, so the replicas may be catching up. A node that only half works is named here within 20 s."


def _leaderless(cluster: "ClusterDescription", replicas: Mapping[str, Sequence[int]]) -> Iterator[DoctorFinding]:
    running = {node.endpoint.broker_id for node in cluster.nodes if node.details and not node.endpoint.fenced}
    lost = [name for name, nodes in replicas.items() if running.issuperset(nodes)]
    if lost:
        what = f"{_few_have(lost)} no leader. The nodes of all replicas run, but their logs are missing or damaged."
        then = (
            "If a disk of log.dirs is not mounted or has failed, repair that and restart its node. If a disk was "
            "mounted late, records that were written before are below its mount point: save them first (see 'One "
            "of several disks has failed' in docs/troubleshooting.md). "
            "Restart a node that has an offline replica. A log that was "
            "renamed to TOPIC-N.*-quarantined in log.dirs is replaced by an EMPTY one, whose offsets begin at 0: put "
            "it back first (see 'A log is damaged' there). Then let a replica lead with the records that it has, and "
            "lose the rest: ottla partition elect TOPIC --unclean"
        )
        yield DoctorFinding(ERROR, what, then)
    leaderless = [name for name, nodes in replicas.items() if not running.issuperset(nodes)]
    if leaderless:
        then = (
            "Start the nodes of the replicas, and check their mounts and their network. If these disks are lost for "
            "good, give up their records: ottla node decommission N, then ottla partition elect TOPIC --unclean. "
            "But after a recovery of the quorum, wait 30 s first: the most complete replicas are elected automatically."
        )
        yield DoctorFinding(ERROR, f"{_few_have(leaderless)} no leader.", then)


def _leader_imbalance(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    partitions = [partition for topic in topics for partition in topic.partitions]
    drained = {node.endpoint.broker_id for node in cluster.nodes if node.endpoint.drained or node.endpoint.degraded}
    moved = sum(
        p.leader is not None and p.leader != p.replicas[0] and p.replicas[0] not in drained
        for p in partitions
        if p.replicas
    )
    if moved and moved * 4 > len(partitions):
        what = f"The preferred replica does not lead {moved} of {counted(len(partitions), 'partition')}."
        yield DoctorFinding(
            ADVICE, what, "It soon takes over automatically, or at once with: ottla partition elect TOPIC"
        )


def _remedy_for_missing(cluster: "ClusterDescription", partitions: "list[PartitionMetadata]") -> str:
    missing = {replica for p in partitions for replica in p.replicas if replica not in (*p.isr, *p.adding)}
    rebuilt = {replica for p in partitions if p.move == "repair" for replica in p.removing}
    is_automatic = all(replica in rebuilt or automatic_replacement(cluster, replica) for replica in missing)
    if is_automatic and not _is_repair_held_back(cluster, ignored=["no_leader"]) and not awaits_upgrade(cluster):
        return "They are repaired automatically. To watch this: ottla partition ls --reassigning"
    if missing <= cluster.outliers.keys():
        return f"They are on {_few([f'n{number}' for number in sorted(missing)])}: see the finding about it."
    if missing <= replaced_nodes(cluster).keys():
        return "Their nodes are gone: see the warnings about these. To see which are missing: ottla partition ls"
    if missing <= {node.endpoint.broker_id for node in cluster.nodes if node.details and not node.endpoint.fenced}:
        return "Their nodes run, so they catch up unless a disk is full or has failed. See which: ottla partition ls"
    return "Start their nodes: replicas then catch up automatically. To see which are missing: ottla partition ls"


def _factor(partition: "PartitionMetadata") -> int:
    """Return a partition's replication factor. During a reassignment, that is the smaller of the old and new one."""
    return len(partition.replicas) - max(len(partition.adding), len(partition.removing))


def _min_insync(topic: "TopicMetadata", partition: "PartitionMetadata") -> int:
    factor = _factor(partition)
    configured = topic.configs.get("min.insync.replicas")
    return min(factor, int(configured) if configured is not None else (2 if factor >= 3 else 1))


def _topics(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    yield from _few_copies(cluster, topics)
    if misplaced := sorted({name for _, details in responses_of(cluster) for name in details.misplaced_keys}):
        what = f"{_few_have(misplaced)} key.index and keys in the wrong partitions, so lookups are refused."
        then = 'Copy the records by key into a new topic: see "An existing topic" in docs/guides/event-sourcing.md'
        yield DoctorFinding(ERROR, what, then)
    risky = [topic for topic in topics if topic.partitions and _acknowledges_alone(topic)]
    for is_mirrored, remedy in (
        (False, "To change it: ottla topic set NAME min.insync.replicas=2"),
        (True, "The mirror copies this setting, so change it in the source, or here after the promotion."),
    ):
        if names := [topic.name for topic in risky if bool(mirror_in(topic.configs)) == is_mirrored]:
            what = f"{_few_have(names)} several replicas, but min.insync.replicas=1."
            yield DoctorFinding(ADVICE, what, f"An acknowledged record may be on one disk only. {remedy}")


def _few_copies(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    """Report the topics with fewer than three replicas, if the cluster has enough machines for more.

    Internal topics with two replicas are named only if automatic moves are off. Otherwise the cluster adds a third.
    """
    replaced = replaced_nodes(cluster)
    nodes = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    possible = min(REPLICAS_ADVISED, len({each.machine or each.broker_id for each in nodes}))
    copies = {
        topic.name: min(len(each.replicas) - len(each.removing) for each in topic.partitions)
        for topic in topics
        if topic.partitions
    }
    growing = INTERNAL_TOPICS if cluster.balance is not None and cluster.balance.mode != "off" else frozenset()
    for count, severity, amount, risk in (
        (1, WARNING, "one replica", "A lost disk loses their records."),
        (2, ADVICE, "two replicas", "While one node is down, new records have a single copy."),
    ):
        names = [name for name in copies if copies[name] == count and (count == 1 or name not in growing)]
        if names and count < possible:
            command = f"ottla partition move {names[0] if len(names) == 1 else 'TOPIC'} --replicas {possible}"
            what = f"{_few_have(names)} only {amount} in a cluster of {len(nodes)} nodes."
            yield DoctorFinding(severity, what, f"{risk} To add replicas: {command}")


def _acknowledges_alone(topic: "TopicMetadata") -> bool:
    partition = topic.partitions[0]
    return _factor(partition) >= 3 and _min_insync(topic, partition) == 1


def _few(names: list[str]) -> str:
    shown = ", ".join(names[:NAMES_MAX])
    return shown if len(names) <= NAMES_MAX else f"{shown} and {len(names) - NAMES_MAX} more"


def _few_have(names: list[str]) -> str:
    return f"{_few(names)} {'has' if len(names) == 1 else 'have'}"


# --- The Kafka port ---------------------------------------------------------------------------------------------------


def _kafka(cluster: "ClusterDescription", kafka: Mapping[int, str | None]) -> Iterator[DoctorFinding]:
    replaced = replaced_nodes(cluster)
    endpoints = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    without = [f"n{each.broker_id}" for each in endpoints if each.kafka_port is None]
    if without and len(without) < len(endpoints):
        then = "Kafka clients see no leader for its partitions. Give all nodes --kafka HOST:PORT, or all --kafka off."
        yield DoctorFinding(ERROR, f"{_few_have(without)} no Kafka port, but other nodes have one.", then)
    inside = [f"n{each.broker_id}" for each in endpoints if each.kafka_external is None]
    if inside and len(inside) < len(endpoints):
        then = "Clients of the other network see no leader for its partitions. Set kafka.external.listen on all nodes."
        yield DoctorFinding(ERROR, f"{_few_have(inside)} no external Kafka port, but other nodes have one.", then)
    yield from _shared_addresses(endpoints)
    for endpoint in endpoints:
        yield from _kafka_of(endpoint, kafka.get(endpoint.broker_id))


def _advertised_addresses(endpoint: "BrokerEndpoint") -> list[str]:
    return [str(Address(*address)) for address in kafka_addresses(endpoint)]


def _shared_addresses(endpoints: "list[BrokerEndpoint]") -> Iterator[DoctorFinding]:
    """Report nodes that advertise the same Kafka address, as happens with a load balancer or a copied setting."""
    for address in sorted({address for each in endpoints for address in _advertised_addresses(each)}):
        names = [f"n{each.broker_id}" for each in endpoints if address in _advertised_addresses(each)]
        if len(names) > 1:
            then = (
                "A client must reach each node by an address of its own. Set kafka.advertise (or "
                "kafka.external.advertise), or use different ports."
            )
            yield DoctorFinding(ERROR, f"{_few(names)} all send Kafka clients to {address}.", then)


def _kafka_of(endpoint: "BrokerEndpoint", problem: str | None) -> Iterator[DoctorFinding]:
    name, advertised = f"n{endpoint.broker_id}", _advertised_addresses(endpoint)
    if endpoint.kafka_port is None:
        return
    if is_loopback(endpoint.kafka_host) and not is_loopback(endpoint.internal_address[0]):
        what = f"{name} sends Kafka clients to {advertised[0]}, which clients on other machines cannot reach."
        yield DoctorFinding(ERROR, what, "Set advertise or kafka.advertise to a host name that clients can reach.")
    if problem is not None:
        then = "Set advertise or kafka.advertise to an address that clients can reach, or open that port to them."
        yield DoctorFinding(ERROR, f"{name} sends Kafka clients to {' or '.join(advertised)}: {problem}.", then)
