"""Applications and worker groups record their topics' owner, and leave the topics of other owners alone."""

import pytest

from ottla.client import ConfigError
from ottla.client.administration.owners import needed_by
from ottla.common.owners import OWNER, owner_of
from ottla.connect.workers.groups import create_topics, group_of
from ottla.streams import App
from tests.helpers.owners import COMPACT

from .sites import on_a_site

pytestmark = pytest.mark.slow

OF_SHOP = {
    "shop-eu-totals-changelog": "streams:shop:changelog",
    "shop-eu-totals-repartition": "streams:shop:repartition",
    "shop-roster": "streams:shop:registry",
}


def counting(name: str, store: str, *, moves: bool = True) -> App:
    app = App(name)
    stream = app.stream("in", key=str, value=str)
    (stream.key_by(str.lower, key=str) if moves else stream).count(store).to("out")
    return app


async def recorded(site) -> dict[str, str]:
    return {it.name: it.configs[OWNER] for it in await site.admin.list_topics(current=True) if OWNER in it.configs}


@pytest.fixture
def set_level(monkeypatch):
    """Return a function that chooses the feature level by which nodes create and configure topics."""

    def set_level(level: int) -> None:
        for module in ("controller_client", "configs"):
            monkeypatch.setattr(f"ottla.broker.api.{module}.level_to_use", lambda image: level)

    return set_level


@pytest.mark.parametrize("level", [6, 7])
@on_a_site
async def test_a_reset_leaves_the_store_of_another_application(site, set_level, level):
    set_level(level)
    shop, other = counting("shop", "eu-totals"), counting("shop-eu", "totals", moves=False)
    await site.topics("in", "out")
    await site.send("in", ("k", "a", 0))
    await site.run(shop)
    assert await recorded(site) == (OF_SHOP if level == 7 else {})
    assert "changelog topic of the Streams application shop." in await site.refused(other)
    assert (await site.reset(other, "earliest")).deleted == []
    await site.send("in", ("k", "a", 1))
    await site.run(shop)
    assert await site.values("out") == [1, 2]
    assert "the Streams application shop," in (await needed_by(site.client.cluster, "shop-eu-totals-changelog"))[0]
    assert sorted((await site.reset(shop, "earliest")).deleted) == sorted(OF_SHOP)


@pytest.mark.parametrize("config", [{}, COMPACT])
@pytest.mark.parametrize("topic", OF_SHOP)
@on_a_site
async def test_an_application_neither_writes_nor_deletes_a_users_topic(site, topic, config):
    await site.topics("in", "out")
    await site.topics(topic, config=config)
    await site.send(topic, ("ann", 7, 0))
    assert "a user's topic has that name" in await site.refused(counting("shop", "eu-totals"))
    assert (await site.reset(counting("shop", "eu-totals"), "earliest")).deleted == []
    assert (await site.values(topic), await recorded(site)) == ([7], {})


@on_a_site
async def test_topics_from_before_the_upgrade_are_claimed_and_no_others(site, set_level):
    set_level(6)
    await site.topics("in", "out")
    await site.topics("shop-price-changelog", "east-tables", config=COMPACT)
    await site.send("in", ("k", "a", 0))
    await site.run(counting("shop", "eu-totals"))
    await create_topics(site.client, group_of("east"))
    topics = {each.name: each for each in await site.admin.list_topics(current=True)}
    presumed = {name: str(owner) for name in topics if (owner := owner_of(name, topics))}
    assert presumed == OF_SHOP | {f"east-{it}": f"connect:east:{it}" for it in ("configs", "offsets", "status", "work")}
    assert await recorded(site) == {}
    set_level(7)
    await site.run(counting("shop", "eu-totals"))
    await create_topics(site.client, group_of("east"))
    assert await recorded(site) == presumed


@on_a_site
async def test_a_worker_group_takes_no_topic_with_other_records(site):
    await site.topics("order-status", config=COMPACT)
    await site.send("order-status", ("17", "paid", 0))
    with pytest.raises(ConfigError, match="order-status as its status topic, but a user's topic"):
        await create_topics(site.client, group_of("order"))
    assert "order-status" not in await recorded(site)


@on_a_site
async def test_an_owner_changes_only_on_purpose(site):
    admin, owner = site.admin, {OWNER: "streams:shop:changelog"}
    await site.topics("t", config=owner)
    await site.send("t", ("k", 1, None))
    await admin.alter_topic_config("t", {"segment.ms": 5_000})
    with pytest.raises(ConfigError, match="has the owner 'streams:shop:changelog'"):
        await admin.alter_topic_config("t", {OWNER: "streams:other:changelog"})
    with pytest.raises(ConfigError, match="KIND:NAME:ROLE"):
        await site.topics("mine", config={OWNER: "alice"})
    await admin.delete_topic("t")
    await admin.undelete_topic("t")
    assert await recorded(site) == {"t": owner[OWNER]}
    await admin.delete_topic("t")
    await admin.undelete_topic("t", "copy")
    assert await recorded(site) == {}
