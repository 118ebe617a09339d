"""The table of permissions for the SDK's protocol is complete, and requests without an entry are refused."""

import asyncio
from types import SimpleNamespace
from typing import Any, get_args

import msgspec
import pytest

from ottla.broker.api.request_table import REQUESTS
from ottla.broker.api.security.authorization import RequestAuthorizer
from ottla.broker.api.security.permissions import PerName
from ottla.broker.security.access import AccessControl, Caller, own_transactions
from ottla.broker.security.accounts import CERTIFIED, ISSUED, Authentication
from ottla.broker.security.authorizer import Filtered, NoPermission
from ottla.protocol.committed_offsets import OffsetFetchRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.group_admin import ListGroupsRequest
from ottla.protocol.jobs import BlockingKey, DescribeJobsRequest, DescribeJobsResponse
from ottla.protocol.keys import AppendIfRequest, KeyLookup, ReadKeysRequest
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.produce import ProducePartition, ProduceRequest, ProduceResponse, ProduceResult
from ottla.protocol.progress import ProgressQuery
from ottla.protocol.requests import ErrorResponse, Request
from ottla.protocol.schemas import SchemasRequest
from ottla.protocol.security.requests import AddTokenRequest, ListTokensRequest, RemoveTokensRequest
from ottla.raft.metadata.image import AclEntry, Security

from .accounts import Cluster
from .sample_requests import sample

TOPICS = {"orders": "id-orders", "secret": "id-secret", "logs-1": "id-logs"}
IMAGE: Any = SimpleNamespace(
    topics=TOPICS,
    trash={"id-secret": SimpleNamespace(topic=SimpleNamespace(name="secret"))},
    topic_by_id=lambda wanted: next(
        (SimpleNamespace(name=name) for name, id_ in TOPICS.items() if id_ == wanted), None
    ),
)
DENIED = {29, 30, 31, 53}

PERMISSIONS = {kind: row.permissions for kind, row in REQUESTS.items()}


def entry(resource: str, operation: str) -> AclEntry:
    kind, _, name = resource.partition(":")
    pattern = "prefixed" if name.endswith("*") and name != "*" else "literal"
    name = name.removesuffix("*") if pattern == "prefixed" else name
    return msgspec.convert((kind, name, pattern, "User:a", "*", operation, "allow"), AclEntry)


class Behind:
    """Answers the requests that the checks permit."""

    def __init__(self, *acls: AclEntry, mode: str = "on") -> None:
        security = Security(mode, acls=frozenset(acls))  # type: ignore[arg-type]
        caller = Caller(AccessControl(lambda: security), Cluster().accounts, "10.0.0.1", Authentication("a", 1))
        self.checks = RequestAuthorizer(caller, self.begin, lambda: IMAGE)
        self.asked: list[Any] = []

    async def begin(self, request: Any, body: memoryview) -> Any:
        self.asked.append(request)
        if isinstance(request, MetadataRequest):
            missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            names = sorted(TOPICS) if request.topics is None else request.topics
            known = TOPICS if not request.allow_auto_create else {**TOPICS, **dict.fromkeys(names, "id-new")}
            found = (TopicMetadata(ErrorCode(0 if n in known else missing), n, known.get(n)) for n in names)
            return MetadataResponse("c", 1, 1, None, 1, (), tuple(found)), []
        return SimpleNamespace(), []

    def ask(self, request: Any) -> Any:
        return asyncio.run(self.handle(request))

    async def handle(self, request: Any) -> Any:
        size = sum(each.size for each in request.partitions) if isinstance(request, AppendIfRequest) else 0
        return (await self.checks.begin(request, memoryview(bytes(size))))[0]


def test_every_request_has_a_row() -> None:
    assert set(get_args(Request)) == set(PERMISSIONS)


@pytest.mark.parametrize("request_type", PERMISSIONS, ids=lambda kind: kind.__name__)
def test_without_an_entry_a_user_gets_nothing(request_type: type) -> None:
    row = PERMISSIONS[request_type]
    if any(isinstance(need, NoPermission) for need in row) or all(isinstance(need, Filtered) for need in row):
        return
    behind, request = Behind(), sample(request_type)
    if request_type in (ListTokensRequest, RemoveTokensRequest):  # with the password, users manage their own
        behind.checks.caller.login = Authentication("a", 1, token=b"digest")
    if request_type is ListGroupsRequest:  # otherwise it is only filtered
        request = ListGroupsRequest(progress=ProgressQuery("g"))
    if request_type is ProduceRequest:
        permitted = behind.checks.permitted(request, [memoryview(b"")])
        assert (permitted.request.partitions, permitted.batches) == ((), [])
        return
    if request_type is FetchRequest:
        assert behind.checks.unreadable(["id-secret"])["id-secret"].error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
        return
    response = behind.ask(request)
    if request_type is MetadataRequest:
        assert [each.error for each in response.topics] == [ErrorCode.TOPIC_AUTHORIZATION_FAILED]
        assert not any(asked.topics for asked in behind.asked)
        return
    assert response.error in DENIED
    assert behind.asked == []


@pytest.mark.parametrize(("version", "is_allowed"), [(1, True), (CERTIFIED, False), (ISSUED, False)])
def test_only_a_password_lets_users_add_their_own_token(version, is_allowed):
    behind = Behind()
    behind.checks.caller.login = Authentication("a", version)
    behind.ask(AddTokenRequest(bytes(32), "a", 1))
    assert bool(behind.asked) == is_allowed


def test_everybody_gets_through_in_mode_open() -> None:
    assert not Behind(mode="open").checks.caller.is_checked
    assert not Behind(mode="trial").checks.caller.is_checked


def test_a_writer_may_check_a_key_index_but_read_no_key() -> None:
    behind, check = Behind(entry("topic:orders", "write")), KeyLookup(0, None)
    assert behind.ask(ReadKeysRequest("id-orders", (check, KeyLookup(0, b"")))).error in DENIED
    assert behind.ask(ReadKeysRequest("id-secret", (check,))).error in DENIED
    assert behind.asked == []
    behind.ask(ReadKeysRequest("id-orders", (check,)))
    assert len(behind.asked) == 1


def test_an_unknown_id_is_not_looked_up() -> None:
    behind = Behind(entry("topic:*", "read"), entry("topic:*", "write"))
    assert behind.checks.unreadable(["id-unknown"])["id-unknown"].error is ErrorCode.UNKNOWN_TOPIC_ID
    produce = behind.checks.permitted(ProduceRequest(-1, 1, (ProducePartition("id-unknown", 0, 0),)), [memoryview(b"")])
    assert produce.request.partitions == ()


def test_a_request_is_served_in_part() -> None:
    behind = Behind(entry("topic:orders", "read"), entry("topic:orders", "write"))
    refused = behind.checks.unreadable(["id-secret", "id-orders"])
    assert {topic: (error.error, str(error)) for topic, error in refused.items()} == {
        "id-secret": (ErrorCode.TOPIC_AUTHORIZATION_FAILED, "User:a may not read topic:secret")
    }
    targets = tuple(ProducePartition(each, 0, 1) for each in ("id-orders", "id-secret"))
    permitted = behind.checks.permitted(ProduceRequest(-1, 1, targets), [memoryview(b"o"), memoryview(b"s")])
    assert [bytes(batch) for batch in permitted.batches] == [b"o"]
    results = permitted.complete(ProduceResponse((ProduceResult("id-orders", 0, ErrorCode.NONE, 7),))).partitions
    assert [(each.topic_id, each.error) for each in results] == [("id-orders", 0), ("id-secret", 29)]


def test_a_hidden_topic_is_indistinguishable_from_a_missing_one() -> None:
    behind = Behind(entry("topic:orders", "read"))
    response = behind.ask(MetadataRequest(("orders", "secret", "never"), True))
    assert [(each.name, each.error, each.topic_id) for each in response.topics] == [
        ("orders", 0, "id-orders"),
        ("secret", 29, None),
        ("never", 29, None),
    ]
    assert response.topics[1].message.replace("secret", "never") == response.topics[2].message
    assert [topic.name for topic in behind.ask(MetadataRequest(None)).topics] == ["orders"]


def test_who_may_write_but_not_create_creates_nothing() -> None:
    behind = Behind(entry("topic:new", "write"))
    (topic,) = behind.ask(MetadataRequest(("new",), True)).topics
    assert (topic.error, topic.message) == (29, "User:a may not create topic:new")
    assert not any(asked.allow_auto_create for asked in behind.asked)
    behind = Behind(entry("topic:new", "write"), entry("topic:new", "create"))
    assert behind.ask(MetadataRequest(("new",), True)).topics[0].topic_id == "id-new"


def test_a_list_has_only_what_may_be_seen() -> None:
    behind = Behind(entry("group:g", "read"), entry("topic:orders", "read"))

    async def offsets(request: Any, body: memoryview) -> Any:
        from ottla.protocol.committed_offsets import FetchedOffset, OffsetFetchResponse

        return OffsetFetchResponse(ErrorCode.NONE, (FetchedOffset("orders", 0), FetchedOffset("secret", 0))), []

    behind.checks._begin = offsets
    assert [each.topic for each in behind.ask(OffsetFetchRequest("g", None)).partitions] == ["orders"]
    assert isinstance(behind.ask(OffsetFetchRequest("other", None)), ErrorResponse)


def test_the_ids_of_transactions_over_http_belong_to_their_user() -> None:
    caller = Behind().checks.caller
    assert caller.may("write", "transactional-id", own_transactions("User:a") + "n1-0")
    assert not caller.may("write", "transactional-id", own_transactions("User:b") + "n1-0")


def test_every_row_has_a_rule() -> None:
    assert all(PERMISSIONS.values())
    assert any(isinstance(need, PerName) for row in PERMISSIONS.values() for need in row)


def test_who_may_write_to_a_topic_may_register_its_schemas_in_any_context() -> None:
    behind = Behind(entry("topic:orders", "write"))

    def is_denied(method: str, *path: str) -> bool:
        return getattr(behind.ask(SchemasRequest(method, path, {}, b"{}")), "error", 0) in DENIED

    for subject in ("orders-value", ":.x:orders-key"):
        for before in ((), ("contexts", ".x")):
            assert not is_denied("POST", *before, "subjects", subject, "versions")
            assert is_denied("DELETE", *before, "subjects", subject)
    for path in (("subjects", "secret-value"), ("contexts", ".x", "subjects", "secret-value"), ("subjects", "orders")):
        assert is_denied("POST", *path, "versions")


@pytest.mark.parametrize("operation", ["describe", "read"])
def test_the_keys_that_block_a_queue_need_the_permission_to_read(operation: str) -> None:
    keys = (BlockingKey("orders", 0, b"ann", 7, 3),)

    class Leader(Behind):
        async def begin(self, request: Any, body: memoryview) -> Any:
            return DescribeJobsResponse((), keys), []

    leader = Leader(entry("group:g", "describe"), entry("topic:orders", operation))
    assert leader.ask(DescribeJobsRequest("g", "id-orders", (0,))).keys == (keys if operation == "read" else ())
