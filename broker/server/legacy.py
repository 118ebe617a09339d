"""Upgrades a cluster whose feature level is too low for a rolling upgrade, after all its nodes were stopped.

Each node begins with ``seal_directory``, before it takes part in Raft. It refuses to start beside an older release,
writes the files that its directory lacks, and only then stores the newest level in its identity, which no older release
accepts. So every majority that commits an entry consists of nodes that cannot go back, and no other node is waited for.

No node registers or serves a client before ``raise_level`` has returned. The quorum's leader saves the metadata, raises
the level step by step, and opens it with the last command. Until then the metadata counts as outdated. So after a crash
the next leader continues, and each step before the seal can be repeated.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

import aiohttp
import structlog
from msgspec.structs import replace

from ottla.common.scheduling import RunBlocking
from ottla.log.directory.legacy import write_missing_files
from ottla.protocol.admin import SaveMetadataRequest
from ottla.raft.membership.bootstrap import BootstrapHandler, query_node
from ottla.raft.metadata.commands import Command, OpenLevel, SetLevel, encode_command
from ottla.raft.metadata.legacy import is_outdated
from ottla.raft.peers.feature_levels import FULL_STOP, KNOWN
from ottla.raft.peers.handshake import WRONG_LEVEL

from ..errors import ApiError
from .components import Components
from .startup import NodeStopped, disk_refused

log = structlog.get_logger(__name__)

PROPOSE_TIMEOUT_S = 5.0
POLL_S = 0.05


async def seal_directory(
    handler: BootstrapHandler, session: aiohttp.ClientSession, log_directories: Iterable[Path], run: RunBlocking
) -> None:
    """Prepare a data directory of an outdated level for this release. Raises NodeStopped."""
    directory = handler.directory
    level = directory.identity.format_version
    if level >= KNOWN.oldest:
        return
    await _refuse_older_nodes(handler, session, (), level, " To postpone that, start this node with its old release.")
    try:
        await run(partial(write_missing_files, directory.storage, log_directories, level))
        await run(lambda: directory.save(replace(directory.identity, format_version=KNOWN.newest)))
    except OSError as error:
        raise disk_refused(directory.path, error) from error
    log.info("upgrade.directory_sealed", was=level, level=KNOWN.newest)


async def raise_level(
    components: Components,
    handler: BootstrapHandler,
    session: aiohttp.ClientSession,
    catch_up: Callable[[], Awaitable[None]],
) -> None:
    """Wait until the metadata is not outdated, and upgrade it while this node leads the quorum. Raises NodeStopped."""
    machine = components.machine
    if not is_outdated(machine.image):
        return
    level = machine.image.open_level
    await _refuse_older_nodes(handler, session, components.members(), level)
    while is_outdated(machine.image):
        await (_take_step(components) if components.quorum.is_active else asyncio.sleep(POLL_S))
        await catch_up()
    log.info("upgrade.finished", was=level, level=machine.image.open_level, hint="See docs/upgrading.md.")


async def _take_step(components: Components) -> None:
    image = components.machine.image
    if image.feature_level == image.open_level:
        try:
            saved = await components.api.levels.save(SaveMetadataRequest())
        except ApiError as error:
            raise NodeStopped(f"{error}.", code="OTTLA-DATA-UNUSABLE") from error
        log.info("upgrade.metadata_saved", path=saved.path)
    step = SetLevel(image.feature_level + 1) if image.feature_level < KNOWN.newest else OpenLevel(KNOWN.newest)
    await components.quorum.propose(encode_command(Command(0, None, step)), PROPOSE_TIMEOUT_S)


async def _refuse_older_nodes(
    handler: BootstrapHandler, session: aiohttp.ClientSession, members: Iterable[str], level: int, way_back: str = ""
) -> None:
    addresses = handler.addresses(members)
    responses = await asyncio.gather(*(query_node(handler, session, address) for address in addresses))
    older = {
        response.node_nonce: address
        for address, response in zip(addresses, responses, strict=True)
        if not isinstance(response, str)
        and response.cluster_id == handler.directory.identity.cluster_id
        and response.levels.newest < KNOWN.newest
    }
    if older:
        raise NodeStopped(
            f"an older release still runs at {', '.join(older.values())}. The cluster is at feature level {level}, and "
            f"a rolling upgrade to this release needs level {KNOWN.oldest}.",
            code=WRONG_LEVEL,
            hint=FULL_STOP + way_back,
        )
