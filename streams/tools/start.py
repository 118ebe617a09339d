"""The start of a worker: it refuses whatever `ottla streams plan` reports as a failure, and records its version."""

import asyncio
import logging

from ottla.client import Client, ConfigError, OttlaError

from ..registry.formats import WRITE_S
from ..runtime.app_definition import AppDefinition
from ..runtime.copartitioning import CopartitionCheck
from ..runtime.internal_topics import internal_configs
from ..versions.deployment import Deployment
from .checks import START_VALUES_MAX, StartChecks, registry_updates, update_registry
from .plan import ACCEPT, incomplete_stores

log = logging.getLogger("ottla.streams")


async def check_start(client: Client, app: AppDefinition, transactional_id: str) -> tuple[Deployment, CopartitionCheck]:
    """Check that an application can start, and raise the first error.

    If the checks pass, this claims the internal topics, and stores their formats in the registry.
    """
    checks = StartChecks(client, app, transactional_id, START_VALUES_MAX)
    await checks.run()
    for refusal in checks.refusals:
        raise refusal.error
    await _refuse_incomplete(checks)
    for text in checks.differences:
        log.info("%s: %s", app.name, text)
    deployment = checks.deployment
    assert deployment is not None
    for name in deployment.lineage.stores:
        if text := deployment.outdated(name):
            log.warning("The store %s continues. %s", name, text)
    await deployment.ownership.claim(client, [*internal_configs(app.graph), *deployment.unused_topics()])
    try:
        async with asyncio.timeout(WRITE_S):
            await update_registry(client, app.name, registry_updates(deployment, internal_configs(app.graph)))
    except (OttlaError, TimeoutError) as error:  # the tasks do not need it
        log.warning(
            "The worker registry of %s lacks the stores' types, so a change is not noticed: %r", app.name, error
        )
    return deployment, checks.copartitioning


async def _refuse_incomplete(checks: StartChecks) -> None:
    for row in await incomplete_stores(checks):
        raise ConfigError(f"the store {row.name} is incomplete for this version.", hint=f"{row.advice} {ACCEPT}")
