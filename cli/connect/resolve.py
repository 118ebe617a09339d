"""`ottla connect resolve`: lets a connector continue after a stop, or moves a sink, and says what that causes."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from ottla.client import Client, NotAuthorized
from ottla.client.administration.offset_targets import changes, check_to, partitions_of
from ottla.client.cluster.grants import to_consume
from ottla.client.spi.cluster import group_if_any, require_all
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint, visible
from ottla.connect.tasks.offsets_topic import is_sink_entry
from ottla.connect.tasks.sink import resolution
from ottla.connect.tasks.sink.decision import Commit
from ottla.connect.tasks.sink.resolution import Requests
from ottla.connect.tasks.source.offset_store import positions_if_any
from ottla.connect.tasks.source.resolution import accept_stops, pending_stops
from ottla.connect.workers.configs import ConfigRecords, Configs, TargetState, targeted
from ottla.connect.workers.groups import WorkerGroup, group_of
from ottla.connect.workers.overview import change

from ..options import confirm
from ..records.positions import parse_targets
from ..sdk import advised, run_async, with_client
from .run import restart_in_workers

ADOPTS = (
    "it takes the position in its destination for its own, and skips the records before it. If that is the "
    "position of another sink, or in an earlier topic, these records are never written."
)


def resolve(
    name: str,
    servers: str,
    group: str,
    to: Sequence[str],
    topics: Sequence[str],
    *,
    adopt: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Print what a connector will repeat or skip, and then record that for its next start. Raises NotFound."""
    if to and adopt:
        raise UsageProblem("give either --to or --adopt")
    workers = group_of(group)
    if with_client(servers, lambda client: _is_source(client, name, workers)):
        if to or adopt or topics:
            raise UsageProblem(f"{name} is a source", hint="--to, --adopt and -t are for sinks.")
        _resolve_source(name, servers, workers, dry_run=dry_run, yes=yes)
        return
    if to and isinstance(exact := parse_targets(to), dict):
        topics = topics or sorted({topic for topic, _ in exact})
    commits = with_client(servers, lambda client: _commits(client, name, topics))
    if to:
        requests = with_client(servers, lambda client: _moves(client, commits, to))
        lines = [resolution.explained_move(key, commits.get(key), it.offset or 0) for key, it in requests.items()]
    else:
        requests = resolution.accepting(commits)
        stops = [" ".join(resolution.explained(key, it.stop)) for key, it in requests.items() if it.stop]
        lines = [ADOPTS] if adopt else stops
    if not _is_confirmed(name, lines, dry_run=dry_run, yes=yes):
        return
    with _stopped_in_workers(name, servers, workers) as is_stopping:
        with_client(servers, lambda client: resolution.until_stopped(client, name, is_stopping=is_stopping))
        if adopt:
            requests = with_client(servers, lambda client: resolution.adopting(client, name, topics))
        with_client(servers, lambda client: resolution.request(client, name, requests))
    _restart(name, servers, workers)


async def _commits(client: Client, name: str, topics: Sequence[str]) -> Requests:
    commits = await resolution.group_commits(client, name, topics)
    if not commits:
        hint = "Check its name, and for a source --group. For a sink that has not run yet, name its topics with -t."
        raise NotFound(f"no connector {name} has a position", hint=hint)
    await require_all(client.cluster, f"resolving {name}", to_consume(dict(commits.keys()), f"connect-{name}"))
    if new := {topic for topic, _ in commits} - {key[0] for key, it in commits.items() if it != Commit()}:
        eprint(f"No sink {name} has read {', '.join(sorted(new))} yet. This applies to its first start.")
    return commits


async def _is_source(client: Client, name: str, workers: WorkerGroup) -> bool:
    with suppress(NotAuthorized):  # a sink needs no permission on the offsets topic
        if found := await positions_if_any(client, name, workers.offsets, waits=False):
            return not all(is_sink_entry(*each) for each in found)
        if await group_if_any(client.admin, f"connect-{name}") is None:  # a source may stop before its first position
            return bool(await pending_stops(client, name, workers.name, workers.offsets))
    return False


def _resolve_source(name: str, servers: str, workers: WorkerGroup, *, dry_run: bool, yes: bool) -> None:
    lines = with_client(servers, lambda client: pending_stops(client, name, workers.name, workers.offsets))
    if _is_confirmed(name, lines, dry_run=dry_run, yes=yes):
        with_client(servers, lambda client: accept_stops(client, name, workers.name, workers.offsets))
        _restart(name, servers, workers)


async def _moves(client: Client, commits: Requests, to: Sequence[str]) -> Requests:
    target = check_to(parse_targets(to), client.cluster.clock.now_ms())
    topics = sorted({topic for topic, _ in commits})
    targets = target if isinstance(target, dict) else dict.fromkeys(await partitions_of(client.cluster, topics), target)
    if unread := sorted({topic for topic, _ in targets} - {*topics}):
        raise UsageProblem(f"--to names {', '.join(unread)}, but -t does not", hint="Leave -t out.")
    planned = await changes(client.cluster, targets, {})
    return {
        (it.topic, it.partition): resolution.moving(commits.get((it.topic, it.partition)), it.after, topic_id)
        for it, topic_id in planned
    }


def _is_confirmed(name: str, lines: Sequence[str], *, dry_run: bool, yes: bool) -> bool:
    for line in lines:
        print(visible(f"{name}: {line}"))
    if not lines:
        eprint(f"Nothing changes: at its last start, {name} did not stop because of its position.")
    elif not dry_run:
        confirm(f"Let {name} continue in this way?", yes)
    return bool(lines) and not dry_run


@contextmanager
def _stopped_in_workers(name: str, servers: str, workers: WorkerGroup) -> Iterator[bool]:
    """Stop a sink during the block, if workers have it, since its group must be empty. Yields whether they do."""
    before: list[TargetState] = []

    def stop(configs: Configs) -> ConfigRecords:
        before[:] = [configs.target(name)] if name in configs.connectors else []
        return targeted(name, TargetState.STOPPED) if before else {}

    is_stopped = False
    with advised(servers), suppress(NotAuthorized):
        is_stopped = run_async(change(servers, workers, stop)) >= 0
    try:
        yield is_stopped
    finally:
        if is_stopped:
            with advised(servers):
                run_async(change(servers, workers, lambda _: targeted(name, before[0])))


def _restart(name: str, servers: str, workers: WorkerGroup) -> None:
    is_restarted = restart_in_workers(name, servers, workers)
    eprint(
        f"{name} continues {'in its workers, unless it is paused or stopped' if is_restarted else 'at its next start'}."
    )
