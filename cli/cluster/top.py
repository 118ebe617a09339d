"""`ottla top`: shows the load of nodes, topics and groups at regular intervals."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from ..output import Output, show_document
from ..sdk import describe_cluster, missing_permission, require_permission, with_client
from .status import describe_all
from .top_figures import GroupCounters, NodeCounters, TopicCounters, TopSample, compare, read_figures
from .top_view import paint, show_plain

if TYPE_CHECKING:
    import aiohttp

    from ottla.client.admin import Admin, ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.metadata import TopicMetadata

TOPICS_MAX = 200
GROUPS_MAX = 50
"""Topics and groups that are asked for at each update. If there are more, the first by name."""
AT_ONCE = 8
SCRAPE_TIMEOUT_S = 2.0
OFFSETS_TIMEOUT_S = 2.0

T = TypeVar("T")
R = TypeVar("R")


def top(servers: str, interval_s: float, iterations: int | None, output: Output) -> None:
    """Show the load of the cluster every ``interval_s`` seconds, ``iterations`` times or until Ctrl-C.

    A terminal shows only the newest update; files and pipes get all. JSON and YAML end after one unless
    ``iterations`` is given.
    """
    if output is not Output.table and iterations is None:
        iterations = 1

    async def work(client: "Client") -> None:
        documents = _documents(client, interval_s, at_once=output is Output.table)
        shown = 0
        async with contextlib.aclosing(documents), _screen(output) as show:
            async for document in documents:
                show(document)
                shown += 1
                if shown == iterations:
                    break
        await require_permission(client, "describe", "topic")

    with_client(servers, work)


@contextlib.asynccontextmanager
async def _screen(output: Output) -> AsyncIterator[Callable[[dict[str, Any]], None]]:
    """Yield the function that shows an update. The terminal's former content returns when the block ends."""
    if output is not Output.table:
        yield lambda document: _show_at_once(document, output)
    elif not sys.stdout.isatty():
        yield show_plain
    else:
        from rich.console import Console
        from rich.live import Live

        console = Console(markup=False, highlight=False, emoji=False)
        with Live(console=console, screen=True, auto_refresh=False) as live:
            yield lambda document: live.update(paint(document, console.height, console.width), refresh=True)


def _show_at_once(document: dict[str, Any], output: Output) -> None:
    show_document(document, output)
    sys.stdout.flush()


async def _documents(client: "Client", interval_s: float, *, at_once: bool) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the updates. With ``at_once``, the first comes immediately, without rates."""
    import aiohttp

    timeout = aiohttp.ClientTimeout(total=SCRAPE_TIMEOUT_S)
    connector = aiohttp.TCPConnector(ssl=client.cluster.tls or True)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as session:
        before = await _look(client, session)
        if at_once:
            yield compare(None, before)
        while True:
            await asyncio.sleep(interval_s)
            now = await _look(client, session)
            yield compare(before, now)
            before = now


async def _look(client: "Client", session: "aiohttp.ClientSession") -> TopSample:
    """Ask the cluster for all figures. Those of a node that does not answer are missing.

    Raises OttlaError if no node answers.
    """
    cluster, topics = await asyncio.gather(describe_cluster(client), client.admin.list_topics())
    named = sorted((topic for topic in topics if not topic.name.startswith("__")), key=lambda topic: topic.name)
    figures, ends, (groups, unseen) = await asyncio.gather(
        _scrape_all(client, session, cluster), _ends(client, named[:TOPICS_MAX]), _groups(client.admin)
    )
    return TopSample(
        client.cluster.clock.monotonic(),
        describe_all(cluster, topics, sees_all=await missing_permission(client, "describe", "topic") is None),
        figures,
        ends,
        groups,
        unseen + max(0, len(named) - TOPICS_MAX),
    )


async def _scrape_all(
    client: "Client", session: "aiohttp.ClientSession", cluster: "ClusterDescription"
) -> dict[int, NodeCounters]:
    from ottla.client.cluster.tls import scheme_of
    from ottla.protocol.addresses import Address

    scheme = scheme_of(client.cluster.tls)
    nodes = [node.endpoint for node in cluster.nodes if node.details is not None]
    headers = await client.cluster.authorization(Address(nodes[0].host, nodes[0].port)) if nodes else {}
    urls = [f"{scheme}://{Address(node.host, node.port)}/metrics" for node in nodes]
    pages = await _few_at_once(urls, lambda url: _scrape(session, url, headers))
    return {node.broker_id: figures for node, figures in zip(nodes, pages, strict=True) if figures is not None}


async def _scrape(session: "aiohttp.ClientSession", url: str, headers: dict[str, str]) -> NodeCounters | None:
    import aiohttp

    try:
        async with session.get(url, headers=headers) as response:
            return read_figures(await response.text()) if response.status == 200 else None
    except (aiohttp.ClientError, TimeoutError, UnicodeDecodeError):
        return None


async def _ends(client: "Client", topics: "list[TopicMetadata]") -> dict[str, TopicCounters]:
    """Return the sum of the end offsets of each topic, or None if the leader of one partition does not answer."""
    from ottla.client.consume.offsets import list_offsets
    from ottla.protocol.offsets import LATEST, OffsetResult

    await client.cluster.refresh(topic.name for topic in topics)

    async def ask(topic: "TopicMetadata") -> TopicCounters:
        numbers = [state.partition for state in topic.partitions]
        assert topic.topic_id is not None
        answers = await list_offsets(client.cluster, topic.topic_id, numbers, LATEST, timeout_s=OFFSETS_TIMEOUT_S)
        told = [answer.offset for answer in answers.values() if isinstance(answer, OffsetResult)]
        known = [offset for offset in told if offset is not None]
        return TopicCounters(len(numbers), sum(known) if len(known) == len(numbers) else None)

    return dict(zip([topic.name for topic in topics], await _few_at_once(topics, ask), strict=True))


async def _groups(admin: "Admin") -> tuple[dict[str, GroupCounters], int]:
    """Return the figures of groups by name, and how many were not asked for. Errors of coordinators are ignored."""
    from ottla.client.errors import OttlaError

    try:
        listed = (await admin.list_groups()).groups
    except OttlaError:
        return {}, 0

    async def ask(group: str) -> int | None:
        try:
            return (await admin.describe_group(group)).lag
        except OttlaError:
            return None

    asked = listed[:GROUPS_MAX]
    lags = await _few_at_once([group.group_id for group in asked], ask)
    figures = {
        group.group_id: GroupCounters(group.state, group.members, lag) for group, lag in zip(asked, lags, strict=True)
    }
    return figures, len(listed) - len(asked)


async def _few_at_once(of: Iterable[T], ask: "Callable[[T], Awaitable[R]]") -> list[R]:
    turn = asyncio.Semaphore(AT_ONCE)

    async def one(each: T) -> R:
        async with turn:
            return await ask(each)

    return await asyncio.gather(*(one(each) for each in of))
