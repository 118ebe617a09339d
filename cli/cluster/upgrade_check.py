"""`ottla upgrade check` and `ottla upgrade finalize`: the first and last step of a rolling upgrade.

The check runs with the new release, against nodes that still run the old one.
"""

import asyncio
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from ottla.broker.diagnosis.membership import idle_voters, replaced_nodes, responses_of, voters_of
from ottla.broker.diagnosis.nodes import replaced_installations
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, eprint, some_of, visible
from ottla.log.model import BrokerId
from ottla.raft.metadata.feature_levels import REVOCATION_LEVEL, UNLIMITED_RETENTION_LEVEL

from ..options import confirm
from ..output import Output, show_document, show_table
from ..problems import EXIT_DONE, EXIT_FAILED
from ..sdk import describe_cluster, require_permission, with_client
from .start import CONFIG_FILE, read_config
from .status import summarize
from .upgrade import hindrances, is_usable, level_of, next_level, superseded_nodes

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.admin import ConfigEntry
    from ottla.protocol.metadata import TopicMetadata


BACKUP_BYTES = 64 << 20
"""Free space for a backup of the metadata, which has a few MB."""


class UpgradeCheck(NamedTuple):
    """One condition of a rolling upgrade. ``detail`` describes what is wrong and what to do, or what was found."""

    check: str
    ok: bool
    detail: str


def show_check(servers: str, config: Path | None, output: Output) -> int:
    """Print the pre-upgrade checks, and the order in which to upgrade the nodes. Returns 1 if a check fails, else 0."""
    file = read_config(config or CONFIG_FILE, optional=config is None)
    cluster, topics, settings = with_client(servers, _fetch_state)
    levels = _levels(cluster)
    checks = [*examine(cluster, topics), _settings(settings, _names_in(file))] if levels.ok else [levels]
    order = order_of(cluster) if levels.ok else []
    if output is Output.table:
        show_table([check._asdict() for check in checks], UpgradeCheck._fields)
        if order:
            print(f"\norder    {_named(order)}: observers, voters, the quorum's leader last")
    else:
        show_document({"checks": [check._asdict() for check in checks], "order": order}, output)
    return EXIT_DONE if all(check.ok for check in checks) else EXIT_FAILED


async def _fetch_state(
    client: "Client",
) -> "tuple[ClusterDescription, tuple[TopicMetadata, ...], dict[int, tuple[ConfigEntry, ...]]]":
    cluster = await describe_cluster(client)
    if not _levels(cluster).ok:  # such a release may not know the other requests
        return cluster, (), {}
    await require_permission(client, "describe", "topic")
    settings = {number: await client.admin.broker_config(BrokerId(number)) for number, _ in responses_of(cluster)}
    await _name_missing_users(client)
    return cluster, await client.admin.list_topics(), settings


async def _name_missing_users(client: "Client") -> list[str]:
    from ottla.client.administration.security_admin import names_without_user

    if names := await names_without_user(client.admin):
        eprint(
            visible(f"These names have permissions, but are no users: {some_of(names)}. ")
            + "If one logs in with a certificate of the cluster's CA, add it before the upgrade: ottla user add NAME "
            "--generate. If it was removed, a later user of that name would get its permissions: ottla acl revoke NAME"
        )
    return names


async def _refuse_left_permissions(client: "Client") -> None:
    """Raise OttlaError for permissions that no login can use. Earlier releases kept those of removed users."""
    from ottla.client.administration.security_admin import has_other_logins

    if not (names := await _name_missing_users(client)):
        return
    for number, _ in responses_of(await describe_cluster(client)):
        if has_other_logins(await client.admin.broker_config(BrokerId(number))):
            return
    raise OttlaError(
        visible(f"a later user would inherit the permissions of {some_of(names)}."),
        code="OTTLA-INVALID-REQUEST",
        hint="For each name, run ottla acl revoke NAME, or add its user. Then finalize again.",
    )


def examine(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[UpgradeCheck]:
    """Yield the checks of the cluster's own state: levels, nodes, replicas, quorum, disk space and installed files."""
    responses = dict(responses_of(cluster))
    yield _levels(cluster)
    silent = [number for number in sorted(order_of(cluster)) if number not in responses]
    then = "Start them, or finish the upgrade with --without if they are gone for good"
    yield UpgradeCheck("nodes", not silent, f"{_named(silent)} do not answer. {then}." if silent else "all answer")
    behind = sum(row["under_replicated"] + row["leaderless"] for row in map(summarize, topics))
    then = "Wait until they are in sync, or run: ottla doctor"
    trouble = f"{counted(behind, 'partition')} with replicas that are not in sync. {then}"
    yield UpgradeCheck("replicas", not behind, trouble if behind else "all are in sync")
    waiting = " ".join(f"{each.describe(number)} {each.remedy}" for number, each in cluster.unsettled.items())
    yield UpgradeCheck("settled", not waiting, waiting or "no node is catching up")
    yield _quorum(len(voters_of(cluster)), len(voters_of(cluster)) - len(idle_voters(cluster)))
    full = [number for number, each in responses.items() if (each.room_bytes or each.free_bytes) < BACKUP_BYTES]
    trouble = f"{_named(full)} have less than {BACKUP_BYTES >> 20} MiB free for a backup. Free some disk space."
    yield UpgradeCheck("backup", not full, trouble if full else "all nodes have space for a backup of the metadata")
    replaced = replaced_installations(cluster)
    found = f"{replaced.text} {replaced.remedy}" if replaced else "no node reports that its files were replaced"
    yield UpgradeCheck("files", not replaced, found)


def _levels(cluster: "ClusterDescription") -> UpgradeCheck:
    from ottla.raft.peers.feature_levels import KNOWN

    level = level_of(cluster)
    unfit = KNOWN.compatibility_error(level)
    known = f"this release knows levels {KNOWN}, and the cluster is at level {level}"
    return UpgradeCheck("levels", unfit is None, known if unfit is None else f"This release does not fit: {unfit}.")


def _quorum(voters: int, responding: int) -> UpgradeCheck:
    spare = responding - (voters // 2 + 1)
    if spare > 0:
        return UpgradeCheck(
            "quorum", ok=True, detail=f"{responding} of {voters} voters answer, and {spare} may be down"
        )
    then = "While one restarts, no topic or leader can change. Upgrade when that does no harm."
    return UpgradeCheck(
        "quorum", ok=False, detail=f"{responding} of {voters} voters answer, and none may be down. {then}"
    )


def _names_in(file: bytes | None) -> set[str]:
    """Return the names of the settings in a file and the environment. Raises ConfigError for unknown ones."""
    from ottla.broker.config import origins_of
    from ottla.broker.settings import setting_name

    return {setting_name(field) for field in origins_of({}, environment=os.environ, file=file)[1]}


def _settings(nodes: "Mapping[int, Collection[ConfigEntry]]", here: Collection[str]) -> UpgradeCheck:
    """Check that no configured setting would keep a node from starting after the upgrade, or after a rollback.

    ``nodes`` has the settings of each running node, and ``here`` the names in the local file and environment.
    """
    from ottla.broker.settings import Settings, setting_name

    known = {setting_name(field) for field in Settings.__struct_fields__}
    given = {entry.name for entries in nodes.values() for entry in entries if entry.source == "node"}
    if gone := sorted(given - known):
        return UpgradeCheck(
            "settings", ok=False, detail=f"This release does not know {', '.join(gone)}. Remove them before its start."
        )
    response = [{entry.name for entry in entries} for entries in nodes.values()]
    if new := sorted(name for name in here if any(name not in names for names in response)):
        then = "Add them when the upgrade is finished, or the old release does not start if you go back."
        return UpgradeCheck("settings", ok=False, detail=f"The old release does not know {', '.join(new)}. {then}")
    return UpgradeCheck("settings", ok=True, detail="both releases know all that are set")


def order_of(cluster: "ClusterDescription") -> list[int]:
    """Return the order in which to upgrade the nodes: observers, voters, and the quorum's leader last."""
    voters = voters_of(cluster)
    numbers = {int(node.endpoint.broker_id) for node in cluster.nodes} - {
        *superseded_nodes(cluster),
        *replaced_nodes(cluster),
    }
    return sorted(numbers, key=lambda number: (number == cluster.quorum_leader, number in voters, number))


# --- Finalize ---------------------------------------------------------------------------------------------------------
# `ottla upgrade finalize`: raises the cluster's feature level by one, when every node runs the new release.

SEAL_WAIT_S = 10.0
POLL_S = 0.1


def finalize(servers: str, without: Sequence[int], yes: bool) -> None:
    """Ask for confirmation, save copies of the metadata, and raise the feature level by one.

    The nodes in ``without`` are removed for good. Raises OttlaError if a node prevents the upgrade: see ``check``.
    """
    cluster = with_client(servers, describe_cluster)
    target = next_level(cluster)
    if target is None:
        eprint(f"Nothing changed: the cluster is at level {level_of(cluster)}, and no node knows a higher one.")
        return
    without = sorted({*without, *superseded_nodes(cluster)})
    check(cluster, target, without)
    gone = f" The cluster forgets {_named(without)}: they can never come back." if without else ""
    if target == UNLIMITED_RETENTION_LEVEL and not with_client(servers, _has_default_retention):
        eprint(
            "From this level on, topics without a retention.ms keep their records for ever, and no longer for a week. "
            "To keep the week, run this first: ottla config set log.retention.ms=7d"
        )
    if target == REVOCATION_LEVEL:
        with_client(servers, _refuse_left_permissions)
    confirm(f"Raise the cluster to level {target}? No node can go back to the old release then.{gone}", yes)
    with_client(servers, lambda client: _carry_out(client, target, without))


def check(cluster: "ClusterDescription", target: int, without: Sequence[int]) -> None:
    """Raise OttlaError unless the feature level can be raised to ``target``.

    The nodes in ``without`` must exist and be stopped. The remaining nodes must respond, and support that level.
    """
    known = {int(node.endpoint.broker_id) for node in cluster.nodes}
    if unknown := sorted({*without} - known):
        raise NotFound(f"there is no node {unknown[0]}", hint="List all nodes: ottla node ls")
    if alive := [number for number, _ in responses_of(cluster) if number in without]:
        raise OttlaError(f"{_named(alive)} still runs.", code="OTTLA-INVALID-REQUEST", hint="Stop it first.")
    if missing := hindrances(cluster, target, without):
        raise OttlaError(
            f"the cluster cannot use level {target} yet: {' '.join(missing)}", code="OTTLA-UNSUPPORTED-VERSION"
        )


async def _has_default_retention(client: "Client") -> bool:
    with suppress(NotAuthorized):
        entries = await client.admin.broker_config()
        return any(each.name == "log.retention.ms" and each.source != "default" for each in entries)
    return False


async def _carry_out(client: "Client", target: int, without: Sequence[int]) -> None:
    for number, path in (await client.admin.finalize_upgrade(without=without)).items():
        eprint(f"n{number} saved the metadata in {path}")
    eprint(f"The cluster is at level {target}.")
    for _ in range(round(SEAL_WAIT_S / POLL_S)):
        if is_usable(await describe_cluster(client), target):
            return
        await asyncio.sleep(POLL_S)
    eprint("Its features can be used when all nodes have sealed their data directories: ottla upgrade status")


def _named(numbers: Sequence[int]) -> str:
    return ", ".join(f"n{number}" for number in numbers)
