"""The host of an ACL entry is an address or a network. Other text is refused, and named where it is stored."""

import ipaddress
import json
import random
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest

from ottla.backup.restored_security import _acls_to_add
from ottla.broker.api.security import handlers
from ottla.broker.diagnosis.findings import WARNING
from ottla.broker.diagnosis.security import Access, access_problems
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security.authorizer import Authorizer
from ottla.client import ConfigError, sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.hosts import host_error
from ottla.raft.metadata.image import AclEntry, Security, User
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw

INVALID = ["localhost", "127.0.0.*", "10.0.0.0/33", "::/129", "10.0.0.0/", "10.0.0.0/255.0.0.0", "10.1", "fe80::1%lo"]


def entry(host: str, permission: str = "allow", principal: str = "User:a") -> AclEntry:
    return AclEntry("topic", "t", "literal", principal, host, "read", permission)  # type: ignore[arg-type]


def matches(host: str, client: str) -> bool:
    def may(*acls: AclEntry) -> bool:
        return Authorizer(Security(acls=frozenset(acls))).decide("User:a", client, "read", "topic", "t").allowed

    assert may(entry(host)) != may(entry("*"), entry(host, "deny"))
    return may(entry(host))


@pytest.mark.parametrize(
    ("host", "inside", "outside"),
    [
        ("127.0.0.0/8", "127.255.255.255", "128.0.0.0"),
        ("10.1.2.3/16", "10.1.0.0", "10.2.2.3"),
        ("0.0.0.0/0", "::ffff:1.2.3.4", "::1"),
        ("::/0", "fe80::1%eth0", "1.2.3.4"),
        ("0:0:0:0:0:0:0:1", "::1", "0.0.0.1"),
        ("2001:DB8::/32", "2001:db8:1::5", "2001:db9::"),
        ("::ffff:10.0.0.1", "10.0.0.1", "::10.0.0.1"),
        ("::ffff:10.0.0.0/104", "10.9.9.9", "11.0.0.0"),
    ],
)
def test_hosts_are_compared_by_value(host: str, inside: str, outside: str) -> None:
    assert matches(host, inside)
    assert not matches(host, outside)
    assert not matches(host, "*")


def test_networks_match_as_in_the_standard_library() -> None:
    rng = random.Random(1)
    for _ in range(300):
        kind, bits = rng.choice(((ipaddress.IPv4Address, 32), (ipaddress.IPv6Address, 128)))
        base = rng.getrandbits(bits)
        host, client = f"{kind(base)}/{rng.randint(0, bits)}", kind(base ^ 1 << rng.randrange(bits))
        assert matches(host, str(client)) == (client in ipaddress.ip_network(host, strict=False))


@pytest.mark.parametrize("host", INVALID)
def test_other_text_matches_no_client_and_doctor_names_it(host: str) -> None:
    assert host_error(host)
    assert not any(matches(host, client) for client in ("127.0.0.1", "10.0.0.1", "fe80::1", host))
    acls = [*map(handlers.client_entry, (entry(host, "deny"), entry("*"), entry("::/0")))]
    (finding,) = access_problems(Access(is_open=False, acls=acls, old_passwords=()))
    assert WARNING in finding
    assert "ottla acl revoke User:a read topic:t --host " in str(finding)


@pytest.mark.parametrize("host", ["10.0.0.0/8", "0:0:0:0:0:0:0:1", "::ffff:10.0.0.1"])
def test_networks_and_other_notations_are_stored_as_given(host: str) -> None:
    assert handlers.new_entry(handlers.client_entry(entry(host))) == entry(host)


def test_a_restore_names_invalid_hosts_and_knows_which_networks_overlap(capsys: pytest.CaptureFixture[str]) -> None:
    acls = {entry("localhost"), entry("10.0.0.0/8", "deny", "User:*"), entry("10.1.1.1"), entry("11.0.0.0/8")}
    present = Security(users={"other": User(1, False, ())})
    assert _acls_to_add(Security(acls=frozenset(acls)), present, ()) == [entry("11.0.0.0/8")]
    assert "never matched a client:\n  allow User:a read topic:t from localhost" in capsys.readouterr().err


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        yield running


def test_every_interface_refuses_other_text_and_removes_stored_entries(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    create, delete = request_class(ApiKey.CREATE_ACLS, 2), request_class(ApiKey.DELETE_ACLS, 2)
    same = {"resource_type": 2, "resource_name": "t", "resource_pattern_type": 3, "principal": "User:a", "operation": 3}
    hosts = ("localhost", "10.0.0.0/8")
    creations = tuple(inner(create, "creations")(host=host, permission_type=3, **same) for host in hosts)
    with sync.connect(servers) as client, Raw(servers.kafka_servers[0]) as raw:
        with pytest.raises(ConfigError, match="not an IP address"):
            client.admin.grant("a", "read", "topic:t", host="localhost")
        body = json.dumps({"user": "a", "operations": "read", "resources": ["topic:t"], "host": "localhost"}).encode()
        request = urllib.request.Request(
            f"http://{servers.servers[0]}/v1/acls", body, {"content-type": "application/json"}
        )
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(request, timeout=30)
        with refused.value:
            assert b"not an IP address" in refused.value.read()
        results = raw.ask(create(creations=creations)).results
        assert [each.error_code for each in results] == [ErrorCode.INVALID_REQUEST, 0]
        assert client.admin.test_acl("a", "read", "topic:t", host="10.2.3.4").allowed

        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(handlers, "host_error", lambda host: None)
            raw.ask(create(creations=creations))
        everything = inner(delete, "filters")(
            resource_type_filter=1,
            resource_name_filter=None,
            pattern_type_filter=1,
            principal_filter=None,
            host_filter=None,
            operation=1,
            permission_type=1,
        )
        (removed,) = raw.ask(delete(filters=(everything,))).filter_results
        assert {each.host for each in removed.matching_acls} == set(hosts)
