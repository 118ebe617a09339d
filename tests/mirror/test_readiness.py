"""`ottla mirror show` names what would fail in a failover, and nothing else."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla.backup.nodes import Nodes
from ottla.broker.tls.authority import authority_of
from ottla.client import OttlaError, connect
from ottla.client.testing import cluster
from ottla.mirror.readiness import _RULES, PUBLIC_CA, SiteFacts, facts_of, failover_notices
from ottla.raft.metadata.image import Broker, MetadataImage, Partition, RemoteStorage, Security, Topic
from tests.mirror.sites import Sites, two_sites


def site(settings: str = "", cas=(), names=(), nodes=1, **image) -> SiteFacts:
    ids = tuple(range(1, nodes + 1))
    brokers = {n: Broker(n, 1, "", "", "host", 1, None, False, False, 1) for n in ids}
    topics = {"t": Topic("t", "id", (Partition(ids[:3], ids[:3], (), None, 1, 0, 0),), {})}
    values = {name: set(value.split("|")) for name, value in (each.split("=") for each in settings.split())}
    return SiteFacts(MetadataImage(brokers=brokers, topics=topics, **image), values, cas, names)


@pytest.mark.parametrize(
    ("worse", "better", "text"),
    [
        (site(), site(cas=(b"a",)), "has no certificates"),
        (site(cas=(b"b", b"a")), site(cas=(b"a",)), "another CA"),
        (site(cas=(b"a",)), site("tls.names=shop.example", cas=(b"a",)), "connect to shop.example"),
        (site(security=Security("on")), site(security=Security("trial")), "without a login"),
        (site(security=Security("on-tls")), site(security=Security("on")), "without TLS"),
        (site(open_level=5), site(open_level=6), "at feature level 5"),
        (site(), site(nodes=3), "has 1 machine"),
        (site(), site(remote=RemoteStorage("id")), "no remote store"),
        (site("kafka=off"), site("kafka=a:1"), "kafka=HOST:PORT"),
        (site("oauth.issuer="), site("oauth.issuer=x"), "oauth.issuer=x"),
        (site("tls.client.auth=required"), site("tls.client.auth=optional"), "logins over TLS"),
        (site("frame.bytes.max=9|10"), site("frame.bytes.max=10"), "frame.bytes.max is 9"),
        (site("group.min.session.timeout.ms=10"), site("group.min.session.timeout.ms=9"), "timeout.ms=9"),
    ],
)
def test_only_a_standby_that_refuses_more_is_named(worse, better, text) -> None:
    [notice] = failover_notices(worse, better)
    assert text in notice.problem + notice.remedy
    assert not notice.blocks
    assert failover_notices(better, worse) == failover_notices(worse, worse) == []


def test_harmless_differences_are_not_named() -> None:
    standby = site("kafka=b:2 tls.cert=b.pem", (PUBLIC_CA,), ("*.example",), nodes=3)
    source = site("kafka=a:1 tls.cert=a.pem tls.names=shop.example,n1|shop.example,n2", (PUBLIC_CA,), nodes=5)
    assert failover_notices(standby, source) == []


@pytest.mark.slow
def test_a_note_ends_with_its_remedy() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        await s.a.admin.alter_broker_config(None, {"message.max.bytes": 5_000_000})
        s.mirror()
        await s.b.until_named("ottla config set message.max.bytes=5000000")
        await s.b.admin.alter_broker_config(None, {"message.max.bytes": 5_000_000})

        async def is_ready() -> bool:
            return not await s.b.problems()

        await s.b.until(is_ready, "without notes")
        known = {each.name for each in await s.b.admin.broker_config(1)}
        assert {name for tests in _RULES.values() for name in tests} <= known

    two_sites(story)


@pytest.mark.slow
async def test_clients_trust_a_standby_with_the_same_secret_or_with_both_cas(tmp_path: Path) -> None:
    first, second = b"a" * 32, b"b" * 32
    files = {"a": first, "b": second, "admin": b"password", "a.pem": authority_of(first).pem}
    for name, content in (files | {"both.pem": files["a.pem"] + authority_of(second).pem}).items():
        (tmp_path / name).write_bytes(content)
        (tmp_path / name).chmod(0o600)

    async def facts(servers, ca: str | None) -> SiteFacts:
        async with connect(servers, user="admin", password="password", ca=ca and str(tmp_path / ca)) as client:
            await (nodes := Nodes(client)).refresh()
            return await facts_of(client, (await nodes.read_metadata())[1])

    with ExitStack() as running:
        password = str(tmp_path / "admin")
        primary, same, other = (
            running.enter_context(cluster(secret_file=str(tmp_path / key), admin_password_file=password))
            for key in "aab"
        )
        source = await facts(primary, "both.pem")
        assert failover_notices(await facts(same, "a.pem"), source) == []
        for ca in ("both.pem", None):
            [notice] = failover_notices(await facts(other, ca), source)
            assert "another CA" in notice.problem
        with pytest.raises(OttlaError, match="certificate"):
            await facts(other, "a.pem")
