"""A topic is treated by its recorded owner, and never by its name, also at a standby."""

from random import Random

import pytest

from ottla.broker.metrics.topic_traffic import is_user_topic
from ottla.broker.replication.state_topics import early_roll_bytes, urgency_of
from ottla.cli.manifest.owners import list_topics
from ottla.client.administration.owners import needed_by
from ottla.common import owners
from ottla.connect.topic_selection import TopicSelection
from ottla.connect.workers.groups import create_topics, group_of
from ottla.streams import App
from ottla.streams.registry.announcer import create_registry
from ottla.streams.registry.reader import applications
from ottla.streams.runtime.internal_topics import create_internal_topics
from ottla.streams.tools.reset import reset
from tests.helpers.owners import COMPACT, JAVA_CHANGELOG, JAVA_REPARTITION, OLD_CHANGELOG, OLD_REGISTRY
from tests.mirror.sites import Sites, two_sites
from tests.simulation.signals import image_of

pytestmark = pytest.mark.slow

SUFFIXES = ("changelog", "repartition", "roster", "configs", "offsets", "status", "work", "tables")
PREFIXES = ("shop", "shop-eu", "shop-price", "staff", "staff-pay", "east-wing")
CONFIGS = ({}, COMPACT, {"retention.ms": -1}, {"cleanup.policy": "compact,delete", "segment.bytes": 1 << 20})


def shop() -> App:
    app = App("shop")
    app.stream("in", value=str).key_by(str.lower, key=str).count("counts")
    return app


async def treatment(sites: Sites, names: list[str]) -> dict[str, dict]:
    """Return how nodes, commands, sinks and the standby treat each topic, up to its deletion."""
    a, b = sites.a, sites.b
    image, listed = image_of(a.cluster, a.cluster.hosts[0]), await list_topics(a.client)
    archived = TopicSelection("archive", ["*"]).matches(listed.topics)
    found = {
        name: {
            "owner": owners.owner_of(name, listed.topics),
            "is managed": listed.owners.get(name),
            "is archived": name in archived,
            "is counted": is_user_topic(name, image.topics),
            "compaction": early_roll_bytes(image, image.topics[name]),
            "urgency": urgency_of(image, image.topics[name]),
            "is needed": bool(await needed_by(a.client.cluster, name)),
        }
        for name in names
    }
    await reset(a.client, shop(), "earliest")
    for name, facts in found.items():
        facts["after a reset"] = await a.values(name)
        if image.topics[name].configs.get("cleanup.policy") != "compact":
            await a.admin.delete_records(name, {0: 1})
            facts["trash"] = [each.reason for each in await a.admin.list_trash(name)]
    await b.next_cut()

    async def has_trims() -> bool:  # a cut has the log starts of the last fetch, which may precede a trim
        return all([await a.extent(name) == await b.extent(name) for name in names])

    await b.until(has_trims, "trims")
    for name in names:
        await a.admin.delete_topic(name)
    await b.next_cut()
    kept = await b.topics()
    return {name: facts | {"at the standby": name in kept and await b.values(name)} for name, facts in found.items()}


def test_a_name_that_looks_internal_changes_nothing(seed):
    rng = Random(seed)
    # Each suffix is drawn at least once. The application `shop` and the worker group `east` really exist.
    drawn = {f"{rng.choice(PREFIXES)}-{suffix}" for suffix in (*SUFFIXES, *rng.choices(SUFFIXES, k=4))}
    twins = {name: f"plain{number}" for number, name in enumerate(sorted(drawn - {"shop-roster"}))}

    async def story(sites: Sites):
        a = sites.a
        await a.admin.create_topic("in", 1)
        await create_registry(a.client, "shop-roster")
        await create_internal_topics(a.client, shop().graph)
        await a.admin.create_topic("east-offsets", 1, config={**COMPACT, "owner": "connect:east:offsets"})
        for pair in twins.items():
            config, count = rng.choice(CONFIGS), rng.randint(1, 2)
            for name in pair:
                await a.admin.create_topic(name, count, config=config)
                await a.send(name, b"0", b"1", key=b"k")
        for group in PREFIXES:
            await a.admin.set_offsets(group, {("in", 0): 0})
        topics = {each.name: each for each in await a.admin.list_topics()}
        assert (owners.applications(topics), owners.worker_groups(topics)) == (["shop"], [])
        assert [each.name for each in await applications(a.client)] == ["shop"]
        sites.mirror()
        found = await treatment(sites, [*twins, *twins.values()])
        assert {name: found[name] for name in twins} == {name: found[plain] for name, plain in twins.items()}
        assert all(facts["at the standby"] and facts["is archived"] for facts in found.values())
        assert not {"shop-roster", "shop-counts-changelog"} & {*await sites.b.topics()}

    two_sites(story, seed)


def test_a_standby_copies_owners_and_sets_the_state_of_kafka_streams_aside():
    async def story(sites: Sites):
        a, b = sites.a, sites.b
        topics = {"java-n-changelog": JAVA_CHANGELOG, "java-n-repartition": JAVA_REPARTITION}
        topics |= {"no-group-changelog": JAVA_CHANGELOG, "old-roster": OLD_REGISTRY, "old-n-changelog": OLD_CHANGELOG}
        for name, config in {**topics, "in": {}}.items():
            await a.admin.create_topic(name, 1, config=config)
            await a.send(name, b"0", key=b"k")
        await a.admin.set_offsets("java", {("in", 0): 1})
        await create_topics(a.client, group_of("east"))
        sites.mirror(exclude="east-(work|offsets)")
        await b.next_cut()
        assert (await b.admin.describe_topic("east-status")).configs["owner"] == "connect:east:status"
        assert (await b.admin.describe_topic("_mirror.main")).configs["owner"] == "mirror:main:state"
        for name in topics:
            await a.admin.delete_topic(name)
        await b.next_cut()
        await b.failover(force=True)
        assert {*await b.topics()} & {*topics} == {"no-group-changelog"}
        saved = {name.split(".", 2)[2]: await b.values(name) for name in await b.saved()}
        assert saved == {"java-n-changelog": [b"0"], "java-n-repartition": [b"0"]}

    two_sites(story)
