"""For each lasting fault of the simulator, all interfaces name the same first problem, and none reports health."""

import asyncio
import json
import re
from contextlib import suppress
from random import Random

import aiohttp
import pytest

from ottla.cli.cluster import doctor, health, status, top
from ottla.client.client import connect
from tests.chaos.lasting.cases import FAULTS
from tests.chaos.lasting.probes import BALLAST, TOPIC, Probes

from .signals import check, node_id, until_settled
from .world import CLIENT

pytestmark = pytest.mark.slow

OUTLIER, SILENT = "OTTLA-NODE-OUTLIER", "OTTLA-NODE-SILENT"
ABRUPT = {
    "kill": (lambda cluster, host, _: cluster.kill(host), SILENT),
    "full-disk": (lambda cluster, host, _: setattr(cluster.members[host].storage, "capacity", 1), "OTTLA-DISK-FULL"),
    "no-quorum": (lambda cluster, host, peer: (cluster.kill(host), cluster.kill(peer)), "OTTLA-NO-QUORUM-LEADER"),
    "pause": (lambda cluster, host, _: cluster.pause(host), SILENT),
    "power-loss": (lambda cluster, host, _: cluster.power_loss(host), SILENT),
    "isolation": (lambda cluster, host, _: cluster.isolate(host, clients_too=True), SILENT),
    "skew": (lambda cluster, host, _: cluster.skew(host, 86_400), "OTTLA-CLOCK"),
}
ALL = {**ABRUPT, **{name: (each.begin, OUTLIER) for name, each in FAULTS.items()}}


async def get(session, address, path):
    """Return the status and the text of a response, or (0, "")."""
    with suppress(aiohttp.ClientError, TimeoutError):
        async with asyncio.timeout(10), session.get(f"http://{address}{path}") as response:
            return response.status, await response.text()
    return 0, ""


async def health_document(session, addresses):
    """Run `ottla health`. Its probes block, so their responses are fetched before."""
    paths = ("/v1/node", "/health/ready", "/health/settled", "/v1/problems")
    pages = {(address, path): await get(session, address, path) for address in addresses for path in paths}

    def probe(path, read):
        return lambda host, port: read(*pages[f"{host}:{port}", path])

    def document(code, text):
        return json.loads(text) if code == 200 else None

    readers = document, lambda code, _: code == 200, lambda code, text: None if code == 200 else text or "-", document
    seeds = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
    return health.observe(seeds, *map(probe, paths, readers))


async def all_interfaces(cluster, healthy):
    """Return the codes and subjects of the problems that each interface shows, and the verdict of `ottla health`."""
    addresses = [cluster.members[host].address for host in healthy]
    async with connect(addresses) as client, aiohttp.ClientSession() as session:
        sample, (of_status, _) = await top._take_sample(client, session), await status._fetch_status(client)
        assert top.compare(None, sample)["problems"] == sample.status["problems"]
        of_health = await health_document(session, cluster.servers)
        shown = {
            "doctor": [
                {"code": it.code, "subject": it.subject}
                for it in await doctor.examine(client)
                if it.severity != "advice"
            ],
            "status": of_status["diagnosis"],
            "top": sample.status["diagnosis"],
            "health": of_health["diagnosis"],
        }
        for address in addresses:
            shown[f"console at {address}"] = json.loads((await get(session, address, "/v1/cluster"))[1])["problems"]
        for _ in range(2):  # a slow diagnosis is in the next scrape
            await asyncio.sleep(15)
            page = "".join([(await get(session, address, "/metrics"))[1] for address in cluster.servers])
        series = re.findall(r"^ottla_problem\{(.*)\} 1", page, re.MULTILINE)
        shown["alerts"] = [dict(re.findall(r'(\w+)="([^"]*)"', labels)) for labels in dict.fromkeys(series)]
    found = {name: [(each["code"], each["subject"]) for each in problems] for name, problems in shown.items()}
    return found, health._verdict(of_health)


async def started(cluster):
    cluster.loop.network.loss = cluster.loop.slow_disk_probability = 0.0
    cluster.start_all()
    await until_settled(cluster, *cluster.hosts)


def test_a_new_cluster_has_no_problem():
    async def story(cluster):
        await started(cluster)
        found, verdict = await cluster.loop.spawn(CLIENT, all_interfaces(cluster, cluster.hosts))
        assert (found, verdict) == ({name: [] for name in found}, "Healthy")

    check(story)


@pytest.mark.quick_cases(fault=2)
@pytest.mark.parametrize("fault", ALL)
def test_all_interfaces_name_the_same_first_problem(fault):
    begin, code = ALL[fault]

    async def suffer(cluster):
        leader = next(host for host in cluster.hosts if cluster.members[host].node.components.quorum.is_leader)
        sick, peer = (host for host in cluster.hosts if host != leader)
        suspects = {f"node:{node_id(cluster, host)}" for host in (sick, *[peer] * (fault == "cut-link"))}
        async with connect(cluster.servers) as client:
            for topic in (TOPIC, BALLAST):
                await client.admin.create_topic(topic, 3, 3)
            probes = Probes(client, 3, Random(1), 1.5)
            await probes.write()
            if fault in FAULTS:  # these show only under load
                probes.reread(cluster.servers)
                await probes.load(client, FAULTS[fault].ballast_bytes_per_s or 9_000, [0, 1, 2], 1.5)
            await asyncio.sleep(30)
            begin(cluster, sick, peer)
            await asyncio.sleep(60)
            found, verdict = await all_interfaces(cluster, [leader, *[peer] * (fault not in ("no-quorum", "cut-link"))])
            cluster.members[sick].storage.capacity = None
            cluster.mend()
            with suppress(Exception):  # their writes may have timed out
                await probes.stop()
        assert len({tuple(problems) for problems in found.values()}) == 1, found
        assert [len(problems) for problems in found.values()] == [1] * len(found), found
        assert found["doctor"][0] in {(code, subject) for subject in (*suspects, "quorum")}, found
        assert verdict == ("Serving, with 1 problem" if fault == "skew" else "Not healthy")

    async def story(cluster):
        await started(cluster)
        await cluster.loop.spawn(CLIENT, suffer(cluster))

    check(story)
