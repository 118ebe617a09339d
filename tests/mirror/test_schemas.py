"""While teams move, no schema id gets two meanings, and a conflict affects only its own subject."""

import asyncio
import json

import pytest

from ottla.cli.mirror import changes
from ottla.client import OttlaError
from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.mirror import process, registries
from tests.mirror.sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow


def ask(site: Site, method: str, path: str, **options):
    return ask_registry(site.client.cluster, method, *path.split("/"), **options)


async def add(site: Site, subject: str, name: str, kind: str = "int", **more) -> int:
    schema = json.dumps({"type": "record", "name": name, "fields": [{"name": "f", "type": kind}]})
    return (await ask(site, "POST", f"subjects/{subject}/versions", body={"schema": schema, **more}))["id"]


def promote(s: Sites, name: str):
    return changes.promote(s.b.client, name, None, is_forced=False, yes=True)


async def two_teams(s: Sites) -> None:
    for name in ("shop", "pay"):
        await s.a.admin.create_topic(name, 1)
        await add(s.a, f"{name}-value", name)


async def two_mirrors(s: Sites, **second) -> None:
    await two_teams(s)
    s.mirror(name="second", topics="shop", **second)
    s.mirror(topics="pay")
    await s.b.next_cut()
    await s.b.next_cut()


def test_a_moved_team_registers_in_the_source_until_the_last_mirror_has_ended() -> None:
    async def story(s: Sites) -> None:
        await two_mirrors(s)
        await promote(s, "second")
        with pytest.raises(SchemaRefused, match="add them in its source"):
            await add(s.b, "shop-key", "key")
        number = await add(s.a, "shop-key", "key")
        await s.b.next_cut()
        assert await add(s.b, "shop-key", "key") == number
        await promote(s, "main")
        assert await ask(s.b, "GET", "subjects", query={"deleted": "true"}) == ["pay-value", "shop-key", "shop-value"]
        # A third team may still be in the source.
        assert (await add(s.a, "late-value", "late"), await add(s.b, "pay-key", "other")) == (4, 200_001)

    two_sites(story)


@pytest.mark.nightly
def test_a_registry_that_is_opened_early_closes_again_and_concurrent_promotions_open_it() -> None:
    async def story(s: Sites) -> None:
        await two_mirrors(s)
        await registries.set_mode(s.b.client.cluster, "READWRITE")
        await asyncio.sleep(process.SETTINGS_S + 2 * process.CUT_S)
        assert await ask(s.b, "GET", "mode") == {"mode": "IMPORT"}
        names = "main", "second"
        await asyncio.gather(*(changes.promote(s.b.client, name, None, is_forced=True, yes=True) for name in names))
        assert await ask(s.b, "GET", "mode") == {"mode": "READWRITE"}

    two_sites(story)


@pytest.mark.nightly
def test_the_only_mirror_that_copies_schemas_ends_last() -> None:
    async def story(s: Sites) -> None:
        await two_mirrors(s, skip=("schemas",))
        with pytest.raises(OttlaError, match="would get no more schemas: second"):
            await promote(s, "main")
        await promote(s, "second")
        await promote(s, "main")

    two_sites(story)


@pytest.mark.parametrize("own", ["shop-value", pytest.param("other-value", marks=pytest.mark.nightly)])
def test_a_conflict_holds_only_its_subject_and_those_that_reference_it(own, monkeypatch) -> None:
    read = registries.read_cluster

    async def printed_differently(cluster):
        found = await read(cluster)
        for each in found.versions:
            each["schema"] = json.dumps(json.loads(each["schema"]), indent=1)
        return found

    monkeypatch.setattr(registries, "read_cluster", printed_differently)

    async def story(s: Sites) -> None:
        await add(s.b, own, "shop", "string")  # with the id and the version of the source's first schema
        await two_teams(s)
        await s.a.admin.create_topic("shop-returns", 1)
        references = [{"name": "shop", "subject": "shop-value", "version": 1}]
        await add(s.a, "shop-returns-value", "returned", "shop", references=references)
        await ask(s.a, "PUT", "config/pay-value", body={"compatibility": "FULL"})
        s.mirror()
        await s.b.next_cut()
        assert await ask(s.b, "GET", "subjects") == sorted([own, "pay-value"])
        assert await ask(s.b, "GET", "config/pay-value") == {"compatibilityLevel": "FULL"}
        assert "The subject shop-value is not copied" in await s.b.refusal("shop")
        assert "references version 1 of shop-value" in await s.b.refusal("shop-returns")
        await s.b.promote("pay")
        for query in (None, {"permanent": "true"}):
            await ask(s.b, "DELETE", f"subjects/{own}/versions/1", query=query)
        await s.b.promote()
        assert await ask(s.b, "GET", "schemas") == await ask(s.a, "GET", "schemas")

    two_sites(story)


def test_a_single_removed_setting_follows_and_modes_are_named() -> None:
    async def story(s: Sites) -> None:
        await two_teams(s)
        for scope in ("config", "config/pay-value"):
            await ask(s.a, "PUT", scope, body={"compatibility": "FULL", "normalize": True})
        s.mirror()
        await s.b.next_cut()
        for scope in ("config", "config/pay-value"):
            await ask(s.a, "PUT", scope, body={"normalize": None})
        await ask(s.a, "PUT", "mode/shop-value", body={"mode": "READONLY"})
        await s.b.next_cut()
        for scope in ("config", "config/pay-value"):
            assert await ask(s.b, "GET", scope) == {"compatibilityLevel": "FULL"}
        await s.b.until_named("shop-value: READONLY")
        await s.b.promote()

    two_sites(story)
