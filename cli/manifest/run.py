"""Runs `ottla apply` and `ottla export` over all sections of a manifest."""

import sys
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from pathlib import Path

from ottla.client.client import Client
from ottla.client.errors import ConfigError, NotAuthorized
from ottla.common.command_errors import incomplete
from ottla.common.messages import counted, eprint, visible

from ..problems import EXIT_DONE, EXIT_FAILED, EXIT_USAGE, show_problem
from ..sdk import advise, with_client
from . import acls, queues, quotas, schemas, topics, users
from .document import SECTIONS, Manifest, Tables, as_toml
from .owners import list_topics
from .plan import Change, Plan


def apply(
    servers: str, path: Path, prefixes: tuple[str, ...], allowed: Collection[str], *, dry_run: bool, check: bool
) -> int:
    """Print the difference between a manifest and the cluster, and make the changes. Returns the exit code."""
    manifest = Manifest(path)
    root = manifest.root
    of_topics, of_queues = root.named("topics", topics.read), root.named("queues", queues.read)
    subjects, of_users = root.named("schemas", schemas.read), root.named("users", users.read)
    entries, of_quotas = acls.read(root), quotas.read(root)
    if _report_problems(manifest, servers):
        return EXIT_USAGE
    if prefixes and (absent := [name for name in SECTIONS if name not in root.values]):
        eprint(f"Not pruned, since the file has no such section: {', '.join(absent)}.")

    async def run(client: Client) -> int:
        plan, present = Plan(client, root, prefixes), await list_topics(client)
        # Quotas, ACLs and users come last, because they may restrict the caller.
        planners: dict[str, Callable[[], Awaitable[None]]] = {
            "schemas": partial(schemas.plan, plan, subjects, present.owners),
            "queues": partial(queues.plan, plan, of_queues),
            "topics": partial(topics.plan, plan, of_topics, present),
            "quotas": partial(quotas.plan, plan, of_quotas),
            "acls" if "acls" in root.values else "teams": partial(acls.plan, plan, entries),
            "users": partial(users.plan, plan, of_users, entries),
        }
        for section, planner in planners.items():
            if section in root.values:
                with root.checking(section):
                    await planner()
        for table, text, _, risk in plan.changes:
            print(visible(f"{text} ({risk.effect})" if risk else text))
            if risk and risk.flag not in allowed and not check:
                what = text[2:].partition(":")[0]
                table.refuse(
                    ConfigError(f"the change of {what} {risk.effect}", hint=f"To allow that, add {risk.flag}.")
                )
        sys.stdout.flush()
        if _report_problems(manifest, servers):
            return EXIT_FAILED
        if not plan.changes:
            eprint(f"The cluster matches {path}.")
        elif check or dry_run:
            eprint(f"Would make {counted(len(plan.changes), 'change')}.")
        else:
            await _execute(plan.changes)
        return EXIT_FAILED if check and plan.changes else EXIT_DONE

    return with_client(servers, run)


def _report_problems(manifest: Manifest, servers: str) -> bool:
    for error in manifest.problems:
        error.hint = advise(error, servers) or error.hint
        eprint(show_problem(error))
    if manifest.problems:
        eprint(f"Nothing changed, because of {counted(len(manifest.problems), 'problem')}.")
    return bool(manifest.problems)


async def _execute(changes: list[Change]) -> None:
    for done, change in enumerate(changes):
        try:
            await change.execute()
        except BaseException:  # also Ctrl-C
            eprint(visible(f"Stopped after {done:,} of {counted(len(changes), 'change')}, at: {change.text}"))
            eprint("Repeat the command to make the rest.")
            raise
    eprint(f"Made {counted(len(changes), 'change')}.")


def export(servers: str, prefixes: tuple[str, ...], directory: Path | None) -> None:
    """Print the manifest of what the user may see. Raises OttlaError afterwards if it cannot express something."""
    missing: list[str] = []

    async def run(client: Client) -> Tables:
        present = await list_topics(client)
        tables = topics.export(present, prefixes) + await queues.export(client, prefixes)
        tables += await schemas.export(client, prefixes, present.owners, directory, missing)
        restricted: dict[str, Callable[[Client, tuple[str, ...]], Awaitable[Tables]]] = {
            "users": users.export,
            "ACLs": partial(acls.export, missing=missing),
            "quotas": quotas.export,
        }
        hidden = []
        for name, section in restricted.items():
            try:
                tables += await section(client, prefixes)
            except NotAuthorized:
                hidden.append(name)
        if hidden:
            eprint(f"Not exported, since this user may not list them: {', '.join(hidden)}.")
        return tables

    sys.stdout.write(as_toml(with_client(servers, run)))
    if missing:
        raise incomplete(visible(f"the file lacks {'; '.join(missing)}."), hint="A backup has them.")
