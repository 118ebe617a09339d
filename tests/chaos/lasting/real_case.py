"""One lasting fault on real nodes, inside a sandbox: ``real_case FAULT ROLE DIRECTORY``. It asserts no time."""

import asyncio
import sys
from pathlib import Path

from ottla.client.client import connect
from tests.helpers.polling import until

from .probes import TOPIC
from .real import FAULTS, Ottla, run_and_exit


async def main(fault: str, role: str, directory: str) -> None:
    system = Ottla(Path(directory))
    await system.start(flushes="syncs" in fault, sdk=True)
    peer, follower, controller = await system.roles()
    sick = controller if role == "controller" else follower
    suspects = {sick, peer} if fault == "cut-link" else {sick}
    FAULTS[fault](system.machines, sick, peer)

    async with connect([system.servers[peer - 1]]) as client:

        async def has_yielded() -> bool:
            [topic] = [each for each in await client.admin.list_topics() if each.name == TOPIC]
            in_sync = {node for partition in topic.partitions for node in partition.isr}
            return bool(suspects.intersection(system.named()) - in_sync)

        await until(has_yielded, "the node is named, and in no ISR", explain=system.logs, interval_s=1)
    await system.until_progress()
    async with asyncio.timeout(120):
        await system.probes.stop()
        await system.probes.verify()


if __name__ == "__main__":
    run_and_exit(main(*sys.argv[1:]))
