"""Reports the problems of tiered storage."""

from collections.abc import Collection, Iterator, Mapping

from ottla.log.model import BrokerId
from ottla.protocol.remote_storage import DIVERGED, RemoteStoreDescription

from .findings import ERROR, WARNING, Finding, of_node

UPLOAD_LATE_S = 900.0
FAILING = {
    "read": (
        "cannot read from the remote store",
        "Consumers of old records wait. The keys must be allowed to read, and no object may be archived.",
    ),
    "list": ("cannot list the remote store", "The keys must be allowed to list. Uploads may wait until then."),
    "write": (
        "cannot write to the remote store",
        "The keys must be allowed to write, and the store needs space. Meanwhile the disks keep all new records.",
    ),
    "delete": (
        "cannot delete in the remote store",
        "The keys must be allowed to delete. Meanwhile uploads continue, and the store grows.",
    ),
    "keys": ("still uses its earlier keys for the remote store", "Correct the file. The node needs no restart."),
    "backup": (
        "cannot create the periodic backup in the remote store",
        "The node tries again. Until then, a restore has only the state of the last backup.",
    ),
    "prune": (
        "cannot remove old backups from the remote store",
        "The keys must be allowed to delete. New backups are still created, and the next one tries again.",
    ),
}
"""By activity: what a node cannot do, and the remedy."""


def _finding(subject: str, reason: str, text: str, remedy: str, *, is_urgent: bool) -> Finding:
    """Return a finding. It ``is_urgent`` if clients may get errors."""
    return Finding(ERROR if is_urgent else WARNING, "OTTLA-REMOTE-STORE", subject, text, remedy, {"reason": reason})


def remote_problems(nodes: Mapping[BrokerId, RemoteStoreDescription | None]) -> Iterator[Finding]:
    """Yield the tiered storage problems in the nodes' reports. In ``nodes``, None is a node without a store."""
    stores = {number: each for number, each in sorted(nodes.items()) if each is not None}
    for number, store in stores.items():
        if problem := _node_problem(number, store):
            yield problem
        yield from _failures(number, store)
    yield from _diverged_logs(stores.values())
    if not stores or any(each.is_in_use or not each.is_available for each in stores.values()):
        return
    if without := [f"n{number}" for number in sorted(nodes) if number not in stores]:
        cause, remedy = f"no store is set on {', '.join(without)}", "Start every node with the same --remote URL."
    elif len({each.store_id for each in stores.values()}) > 1:
        cause = "the nodes use different stores"
        remedy = "Start every node with the same --remote URL. A directory must be shared between them."
    else:
        cause, remedy = "every node must run", "To see which one does not: ottla status"
    yield _finding("cluster", "not_begun", f"Tiered storage has not begun: {cause}.", remedy, is_urgent=False)


def _diverged_logs(stores: Collection[RemoteStoreDescription]) -> Iterator[Finding]:
    diverged = dict(sorted(each for store in stores for each in store.diverged))  # True sorts last
    for topic, is_out_of_date in diverged.items():
        stops = "uploads and deletes" if is_out_of_date else "deletes"
        text = (
            f"The remote store has parts of {topic} with records that its log lacks, so it {stops} no parts. This "
            "cluster was rolled back or has lost records, or a clone of it uses the same store."
        )
        remedy = (
            "If one of two clusters is a clone, stop that one. For the later records after a rollback, restore into a "
            "new cluster: ottla backup restore URL --latest. To go on with this cluster's records, and keep the "
            f"others for the grace period: ottla remote resume {topic}"
        )
        yield _finding(f"topic:{topic}", "diverged", text, remedy, is_urgent=is_out_of_date)
    if is_shared := any(store.is_shared for store in stores):
        text = "A clone of this cluster has run on the same remote store, or all nodes have moved. No part is deleted."
        remedy = (
            "If there is a clone, stop it, or copy the store for it. Then run this with any topic, but "
            "never on a clone that still shares the store: ottla remote resume TOPIC"
        )
        yield _finding("cluster", "diverged", text, remedy, is_urgent=False)
    for topic in sorted({each for store in stores for each in store.lost}):
        text = f"{topic} uploads nothing, because a restored topic has taken over its parts in the remote store."
        remedy = (
            "Its disks keep all new records. If this cluster is still needed, copy the topic: ottla backup create DIR"
        )
        yield _finding(f"topic:{topic}", "diverged", text, remedy, is_urgent=True)
    for topic, problem in sorted(dict(each for store in stores for each in store.held).items()):
        if topic not in diverged and not is_shared:
            text = f"Parts of {topic} in the remote store are not deleted, because {problem}."
            remedy = "Stop any clone of this cluster. To see the parts and what can be done: ottla remote deleted"
            yield _finding(f"topic:{topic}", "diverged", text, remedy, is_urgent=False)


def _failures(number: int, store: RemoteStoreDescription) -> Iterator[Finding]:
    for each in store.failures:
        if store.is_available or each.activity == "keys":  # otherwise everything fails, for the reported reason
            what, remedy = FAILING.get(each.activity, (f"fails at {each.activity} in the remote store", "See its log."))
            if each.code == DIVERGED:
                remedy = "New backups are still created. To list all: ottla backup ls URL"
            text = f"n{number} {what}: {each.problem.rstrip('.')}."
            yield _finding(of_node(number), "failing", text, remedy, is_urgent=each.activity == "read")


def _node_problem(number: int, store: RemoteStoreDescription) -> Finding | None:
    error = store.last_error.rstrip(".") or "it has not responded yet"
    if not store.is_available:
        text = f"n{number} cannot use the remote store: {error}."
        if store.waiting_leaders:
            text += f" Partitions that it cannot lead until then: {store.waiting_leaders:,}."
        remedy = "Check the store, and the node's remote.storage settings. Meanwhile its disk keeps all new records."
        return _finding(of_node(number), "unavailable", text, remedy, is_urgent=store.is_in_use)
    if store.damaged_reads:
        text = f"n{number} has found missing or damaged objects in the remote store since its start."
        return _finding(of_node(number), "damaged", text, "To list them: ottla remote check --deep", is_urgent=False)
    if store.upload_age_s >= UPLOAD_LATE_S:
        text = f"n{number} has records that have waited {store.upload_age_s / 60:,.0f} minutes for their upload."
        if store.last_error:
            text += f" The store's last error: {error}."
        remedy = "Look for remote.job_failed in its log, for a limit on uploads, and for open transactions."
        return _finding(of_node(number), "late", text, remedy, is_urgent=False)
    return None
