"""Users, ACLs and tokens in the metadata: random histories against a plain model, limits, snapshots, and secrets."""

import random
from base64 import b64encode
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from ottla.broker.security.accounts import certified_login
from ottla.broker.security.authorizer import Authorizer
from ottla.log.environment.storage import SystemStorage
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.consensus.wal_format import Append, encode_file_header, encode_record
from ottla.raft.metadata.commands import (
    MAX_COMMAND_BYTES,
    AlterConfigs,
    Body,
    Command,
    ConfigChange,
    OpenLevel,
    Requester,
    encode_command,
)
from ottla.raft.metadata.image import (
    HOST_MAX,
    PRINCIPAL_MAX,
    RESOURCE_MAX,
    AclEntry,
    AclFilter,
    Credential,
    MetadataImage,
    QuotaChange,
    QuotaEntity,
    Security,
    Token,
    User,
    applies_to,
    empty_image,
    selected,
)
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.results import (
    AclsDeleted,
    CommandResult,
    Done,
    QuotasAltered,
    Refused,
    UsersAltered,
    decode_result,
    encode_result,
)
from ottla.raft.metadata.security import decisions
from ottla.raft.metadata.security.commands import (
    AT_ONCE,
    FILTERS_AT_ONCE,
    AddToken,
    AlterQuotas,
    AlterUsers,
    AlterUsers2,
    CreateAcls,
    DeleteAcls,
    RemoveTokens,
    RemoveUser,
    UserChange,
    UserChange2,
)
from ottla.raft.metadata.security.decisions import ACLS_MAX, TOKENS_MAX, USERS_MAX
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.tools.wal_dump import dump_wal
from ottla.wire.tls import CertifiedUser
from tests.soak.known_faults import expected_failure, known_fault

CREDENTIAL = Credential("SCRAM-SHA-256", b"salt", 4096, b"k" * 32, b"K" * 32)
CONTROL_FRAME_MAX = 2 << 20


class Machine:
    """A state machine at level 2 that gets its commands one by one."""

    def __init__(self, security: Security | None = None) -> None:
        image = empty_image("c", 2)
        self.machine = MetadataStateMachine(image if security is None else replace(image, security=security))

    @property
    def security(self) -> Security:
        return self.machine.image.security

    @property
    def image(self) -> MetadataImage:
        return self.machine.image

    def __call__(self, body: Body, now_ms: int = 0) -> CommandResult:
        command = encode_command(Command(now_ms, None, body))
        return decode_result(self.machine.apply(self.image.index + 1, 1, command))


def some_entry(rng: random.Random) -> AclEntry:
    return AclEntry(
        rng.choice(("topic", "group")),
        rng.choice(("a", "ab", "abc", "b", "*")),
        rng.choice(("literal", "prefixed")),
        rng.choice(("User:x", "User:y", "User:*")),
        rng.choice(("*", "10.0.0.1")),
        rng.choice(("read", "write", "all")),
        rng.choice(("allow", "deny")),
    )


def some_filter(rng: random.Random) -> AclFilter:
    fields = [None if rng.random() < 0.5 else field for field in msgspec.structs.astuple(some_entry(rng))]
    if rng.random() < 0.3:
        fields[2] = "match"
    return AclFilter(*fields)


def is_selected(entry: AclEntry, wanted: AclFilter) -> bool:
    """Compare field by field, as Kafka's documentation of AclBindingFilter describes it."""
    for name in ("resource_type", "principal", "host", "operation", "permission"):
        if getattr(wanted, name) is not None and getattr(wanted, name) != getattr(entry, name):
            return False
    if wanted.pattern_type == "match":
        return wanted.name is None or applies_to(entry, wanted.name)
    same_type = wanted.pattern_type is None or wanted.pattern_type == entry.pattern_type
    return same_type and (wanted.name is None or wanted.name == entry.name)


@pytest.mark.parametrize("seed", range(5))
def test_acls_are_those_of_a_plain_set_and_survive_a_snapshot(seed: int) -> None:
    rng = random.Random(seed)
    machine, model = Machine(), set[AclEntry]()
    for _ in range(60):
        if rng.random() < 0.6:
            entries = tuple(some_entry(rng) for _ in range(rng.randrange(4)))
            assert machine(CreateAcls(entries)) == Done()
            model.update(entries)
        else:
            filters = tuple(some_filter(rng) for _ in range(rng.randrange(3)))
            gone = {entry for entry in model if any(is_selected(entry, wanted) for wanted in filters)}
            result = machine(DeleteAcls(filters))
            assert isinstance(result, AclsDeleted)
            assert (set(result.entries), len(result.entries), result.more) == (gone, len(gone), False)
            model -= gone
        assert machine.security.acls == model
        if rng.random() < 0.2:
            stored = encode_image(machine.image)
            copy = decode_image(stored)
            assert (copy, copy.digest(), encode_image(copy)) == (machine.image, machine.image.digest(), stored)
            machine.machine.restore(copy)


def test_a_pattern_covers_names() -> None:
    prefixed, literal = (
        AclEntry("topic", "ab", kind, "User:x", "*", "read", "allow") for kind in ("prefixed", "literal")
    )
    assert [applies_to(prefixed, name) for name in ("a", "ab", "abc")] == [False, True, True]
    assert [applies_to(literal, name) for name in ("a", "ab", "abc")] == [False, True, False]
    assert applies_to(replace(literal, name="*"), "abc")
    assert not applies_to(replace(prefixed, name="*"), "abc")
    assert selected({literal}, AclFilter("topic", "ab", "match", "User:x", "*", "read", "allow")) == [literal]


def test_many_entries_are_removed_in_parts_and_denials_last() -> None:
    entries = [AclEntry("topic", f"t{n}", "literal", "User:x", "*", "read", "allow") for n in range(AT_ONCE)]
    denial = AclEntry("topic", "*", "literal", "User:x", "*", "write", "deny")
    machine = Machine(Security(acls=frozenset({*entries, denial})))
    everything = DeleteAcls((AclFilter(),))
    assert machine(everything) == AclsDeleted(tuple(sorted(entries)), more=True)
    assert machine.security.acls == {denial}
    assert machine(everything) == AclsDeleted((denial,), more=False)


def test_users_have_versions_that_never_repeat() -> None:
    machine, versions = Machine(), list[int]()
    for _ in range(3):
        machine(AlterUsers((UserChange("x", known=False, credentials=(CREDENTIAL,)),)))
        versions.append(machine.security.users["x"].version)
        machine(AlterUsers((UserChange("x", known=True, is_super=True),)))
        versions.append(machine.security.users["x"].version)
        assert machine.security.users["x"].is_super
        assert machine(RemoveUser("x")) == Done()
    assert versions == sorted(set(versions))


def upgraded_with_permissions_of(name: str) -> Machine:
    """Return a machine that has opened level 7 while ``name`` had a permission, but no user."""
    machine, left = Machine(), AclEntry("topic", "pay", "literal", f"User:{name}", "*", "read", "allow")
    image = replace(empty_image("c", 7), open_level=6, security=Security(acls=frozenset({left})))
    machine.machine = MetadataStateMachine(image)
    assert machine(OpenLevel(7)) == Done()
    return machine


def refusals_to_add(machine: Machine, name: str, user_id: int | None = None) -> list[str]:
    result = machine(AlterUsers2((UserChange2(name, credentials=(CREDENTIAL,), user_id=user_id),)))
    assert isinstance(result, UsersAltered)
    return [each.code for each in result.failed]


@pytest.mark.parametrize("name", ["x", "CN=x, O=100%"])
def test_a_later_user_does_not_get_the_permissions_that_an_earlier_release_has_left(name: str) -> None:
    machine = upgraded_with_permissions_of(name)
    assert refusals_to_add(machine, name) == ["POLICY_VIOLATION"]
    machine(AlterUsers((UserChange(name, credentials=(CREDENTIAL,)),)))  # from a node that is behind
    assert not machine.security.users
    machine(DeleteAcls((AclFilter(principal=f"User:{name}"),)))
    assert refusals_to_add(machine, name) == []


@known_fault("the permissions of a removed user look like those of a user whom only an identity provider knows")
def test_an_outside_login_does_not_get_the_permissions_that_an_earlier_release_has_left() -> None:
    authorizer = Authorizer(upgraded_with_permissions_of("x").security)
    login = certified_login(CertifiedUser("x", None))
    with expected_failure("may read"):
        assert not authorizer.decide(login.principal, "10.0.0.1", "read", "topic", "pay").allowed, "x may read"


def test_permissions_may_be_granted_in_advance_after_an_upgrade() -> None:
    machine = upgraded_with_permissions_of("x")
    machine(CreateAcls((AclEntry("topic", "pay", "literal", "User:y", "*", "read", "allow"),)))
    assert refusals_to_add(machine, "y") == []


def test_left_permissions_go_to_a_mirrored_user_or_to_one_whom_an_operator_has_chosen() -> None:
    assert refusals_to_add(upgraded_with_permissions_of("x"), "x", user_id=0) == []
    machine = upgraded_with_permissions_of("x")
    change = ConfigChange("users.reserved.names", "subtract", "x")
    assert machine(AlterConfigs(None, "", (change,), level=7)) == Done()
    assert refusals_to_add(machine, "x") == []


def test_a_repeated_change_is_made_once() -> None:
    machine = Machine()
    change = AlterUsers((UserChange("x", known=False, credentials=(CREDENTIAL,)),))
    command = encode_command(Command(0, None, change, "change-1"))
    first, again = (decode_result(machine.machine.apply(index, 1, command)) for index in (1, 2))
    assert first == again == UsersAltered(())
    assert machine.security.users["x"].version == 1


def test_limits_are_refused_with_a_reason() -> None:
    entries = frozenset(AclEntry("topic", f"t{n}", "literal", "User:x", "*", "read", "allow") for n in range(ACLS_MAX))
    user = User(1, False, (CREDENTIAL,))
    users = {f"u{n}": user for n in range(USERS_MAX)}
    tokens = {n.to_bytes(32, "big"): Token("u1", 10) for n in range(TOKENS_MAX)}
    machine = Machine(Security("open", users, entries, tokens))
    present, new = AclEntry("topic", "t1", "literal", "User:x", "*", "read", "allow"), b"n" * 32
    assert machine(CreateAcls((present,))) == Done()
    refused = machine(CreateAcls((replace(present, name="new"),)))
    assert isinstance(refused, Refused)
    assert (refused.code, str(ACLS_MAX) in refused.message) == ("POLICY_VIOLATION", True)
    result = machine(AlterUsers((UserChange("u1", is_super=True), UserChange("new", credentials=(CREDENTIAL,)))))
    assert isinstance(result, UsersAltered)
    assert [(failure.name, failure.code) for failure in result.failed] == [("new", "POLICY_VIOLATION")]
    refused = machine(AddToken(new, "u1", 20), now_ms=9)
    assert isinstance(refused, Refused)
    assert refused.code == "POLICY_VIOLATION"
    assert machine(AddToken(new, "u1", 20), now_ms=10) == Done()  # the others have expired
    assert machine.security.tokens == {new: Token("u1", 20)}
    assert machine(RemoveTokens((new, b"?" * 32))) == Done()
    assert not machine.security.tokens


def test_the_longest_entries_fit_into_a_command_or_are_refused_and_their_removal_fits_into_a_control_frame() -> None:
    wide = "\U0001f512"  # four bytes
    principal = f"User:{wide * (PRINCIPAL_MAX - 5)}"
    entries = [
        AclEntry("topic", f"{n:04}{wide * (RESOURCE_MAX - 4)}", "literal", principal, wide * HOST_MAX, "read", "allow")
        for n in range(AT_ONCE + 1)
    ]
    machine = Machine(Security(acls=frozenset(entries)))
    removed = machine(DeleteAcls((AclFilter(),) * FILTERS_AT_ONCE))
    assert isinstance(removed, AclsDeleted)
    assert len(removed.entries) == AT_ONCE
    assert MAX_COMMAND_BYTES < len(encode_result(removed)) < CONTROL_FRAME_MAX - 10_000
    assert isinstance(machine(CreateAcls(removed.entries)), Refused)


def test_security_is_stored_in_sorted_order() -> None:
    empty = empty_image("c", 2)
    security = Security(
        "trial",
        {"b": User(2, False, (CREDENTIAL,)), "a": User(3, True, (CREDENTIAL,))},
        frozenset({AclEntry("topic", name, "literal", "User:a", "*", "read", "allow") for name in "zyx"}),
        {b"t" * 32: Token("a", 5)},
    )
    image = replace(empty, security=security)
    fields = msgspec.msgpack.decode(encode_image(image))
    mode, users, acls, tokens, *_ = next(it for it in fields if isinstance(it, list) and it[:1] == ["trial"])
    assert (mode, [name for name, _ in users], [acl[1] for acl in acls]) == (
        "trial",
        ["a", "b"],
        [*"xyz"],
    )
    assert tokens == [[b"t" * 32, {"user": "a", "expires_at_ms": 5}]]
    assert decode_image(encode_image(image)) == image
    digests = {
        replace(image, security=changed).digest() for changed in (security, Security(), replace(security, mode="on"))
    }
    assert len(digests) == 3


def test_no_credential_is_ever_printed(tmp_path: Path) -> None:
    secret = Credential("SCRAM-SHA-256", b"SALTSALT", 4096, b"STORED##" * 4, b"SERVER##" * 4)
    body = AlterUsers((UserChange("x", credentials=(secret,)),))
    machine = Machine()
    machine(body)
    command = Command(0, Requester(BrokerId(1), BrokerEpoch(1), 1), body)
    encoded = encode_command(command)
    later = encoded.replace(b"AlterUsers/1", b"AlterUsers/9")
    file = encode_file_header()
    for index, data in enumerate((encoded, later), 1):
        file += encode_record(Append(index, 1, b"\0" + data), len(file), 0)
    path = tmp_path / "1.wal"
    path.write_bytes(file)
    printed = [
        repr(command),
        repr(machine.image),
        repr(machine.image.security),
        str(secret),
        repr(secret.__rich_repr__()),
    ]
    dump = list(dump_wal(SystemStorage(), path))
    assert [row["record"] for row in dump] == ["append", "append"]
    parts = (secret.salt, secret.stored_key, secret.server_key)
    forms = [form for part in parts for form in (part.decode(), part.hex(), b64encode(part).decode().rstrip("="))]
    for text in (*printed, repr(dump[0]), repr(dump[1])):
        assert "[hidden]" in text
        assert not any(form in text for form in forms)


@pytest.mark.parametrize("seed", range(5))
def test_quotas_are_those_of_a_plain_dictionary_and_survive_a_snapshot(seed: int) -> None:
    rng = random.Random(seed)
    machine, model = Machine(), dict[QuotaEntity, dict[str, float]]()
    entities: list[QuotaEntity] = [
        (("user", "a"),),
        (("user", ""),),
        (("client-id", "c"), ("user", "a")),
        (("ip", "h"),),
    ]
    for _ in range(40):
        changes = []
        for entity in rng.sample(entities, rng.randrange(4)):
            names = (
                ("connection_creation_rate",) if entity[0][0] == "ip" else ("producer_byte_rate", "request_percentage")
            )
            limits = {name: rng.choice((None, 1.0, 2.5)) for name in rng.sample(names, rng.randrange(len(names) + 1))}
            changes.append(QuotaChange(entity, limits))
            merged = {**model.pop(entity, {}), **limits}
            if left := {name: limit for name, limit in merged.items() if limit is not None}:
                model[entity] = left
        assert machine(AlterQuotas(tuple(changes))) == QuotasAltered(())
        assert machine.image.quotas == model
        stored = encode_image(machine.image)
        copy = decode_image(stored)
        assert (copy, copy.digest(), encode_image(copy)) == (machine.image, machine.image.digest(), stored)
        machine.machine.restore(copy)


def test_the_number_of_quotas_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decisions, "QUOTAS_MAX", 2)
    machine = Machine()
    changes = tuple(QuotaChange((("user", name),), {"producer_byte_rate": 1.0}) for name in "abc")
    result = machine(AlterQuotas(changes))
    assert isinstance(result, QuotasAltered)
    assert [(each.number, each.code) for each in result.failed] == [(2, "POLICY_VIOLATION")]
    assert machine(AlterQuotas(changes[:2])) == QuotasAltered(()), "existing ones may change"
