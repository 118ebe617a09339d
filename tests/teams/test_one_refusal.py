"""A user without any permission is told all the grants for a job at once, and nothing broader."""

import asyncio
import itertools
from collections.abc import Callable

import pytest

from ottla.client import ConfigError, NotAuthorized, TransactionAborted, connect, sync
from ottla.client.administration.acl_texts import entries_for, resource_text
from ottla.client.cluster.grants import Need, grant_commands
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import RemoveTokensRequest

from .shared_cluster import PASSWORD, Shared, follow, shared

pytestmark = pytest.mark.slow

__all__ = ["shared"]  # fixtures

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def filled(shared: Shared) -> Shared:
    """Create all that any case needs, since a worker may run only some of them, and in any order."""
    (shared.directory / "line").write_text("key:tea\n")
    (shared.directory / "int.avsc").write_text('"int"')
    for words in (
        "topic create orders -c key.index=true",
        "produce orders -k : < line",
        "produce orders -k : < line",  # two cases read as the same group
        "group seek former --to start -t orders -y",
        "produce spare < line",
        "topic create doomed",
        "queue put jobs < line",
        "queue work jobs -g workers -n 1 -- sh -c 'exit 65'",
        "queue put jobs < line",
    ):
        assert shared.command("admin", words)[0] == 0, words
    return shared


def new_user(shared: Shared) -> str:
    shared.add_user(name := f"user{next(NUMBERS)}")
    return name


@pytest.mark.parametrize(
    ("words", "grants"),
    [
        ("sql 'from orders'", ["consume orders"]),
        ("produce fresh < line", ["produce fresh"]),
        ("produce orders --transaction t < line", ["produce orders", "write transactional-id:t"]),
        ("consume orders -g billing -n 1", ["consume orders -g billing"]),
        ("get orders key", ["consume orders"]),
        ("group seek billing --to start -t orders -y", ["consume orders -g billing"]),
        ("group forget former orders -y", ["consume orders", "delete group:former"]),
        (
            "queue dead jobs -g workers --retry -y",
            ["consume dlq.jobs jobs -g workers -g workers:jobs-retried", "describe-configs group:workers"],
        ),
        ("queue work jobs -g workers -n 1 -- true", ["consume jobs -g workers"]),
        ("queue show jobs -g workers", ["describe topic:jobs group:workers"]),
        ("queue resume jobs -g workers", ["describe topic:jobs", "alter-configs,describe group:workers"]),
        ("queue set -g others --dead-letters dlq.own", ["produce dlq.own", "alter-configs,describe group:others"]),
        ("schema add orders-value int.avsc", ["write topic:orders"]),
        ("schema set orders-value compatibility=FULL", ["alter topic:orders"]),
        ("topic show orders", ["describe,describe-configs topic:orders"]),
        ("topic set orders retention.ms=9d", ["alter-configs topic:orders"]),
        ("topic create another", ["create,describe topic:another"]),
        ("topic grow spare -p 2", ["alter topic:spare"]),
        ("topic trim spare --to end -y", ["delete topic:spare"]),
        ("topic rm doomed -y", ["delete topic:doomed"]),
    ],
)
def test_a_command(filled: Shared, words: str, grants: list[str]) -> None:
    user = new_user(filled)
    code, output = filled.command(user, words)
    assert code == 1, output
    assert follow(filled, user, output) == grants
    code, output = filled.command(user, words)
    assert (code, "may not" in output) == (0, False), output


def produce(client: sync.Client) -> None:
    with client.producer() as producer:
        producer.send("orders", b"tea")


def consume(client: sync.Client, group: str | None = "readers") -> None:
    with client.consumer("orders", group=group, start="earliest") as consumer:
        next(iter(consumer))


def transact(client: sync.Client) -> None:
    with client.transaction("payments") as transaction:
        transaction.send("orders", b"tea")


def work(client: sync.Client) -> None:
    with client.queue("orders", group="crew") as queue:
        queue.take().ack()


@pytest.mark.parametrize(
    ("before", "operation", "grants"),
    [
        ("", produce, ["produce orders"]),
        ("describe topic:orders", produce, ["produce orders"]),
        ("write,describe topic:ord topic:other", produce, ["produce orders"]),
        ("", consume, ["consume orders -g readers"]),
        ("describe topic:orders", lambda client: consume(client, None), ["consume orders"]),
        ("consume orders", consume, ["consume orders -g readers"]),
        ("produce orders", transact, ["write transactional-id:payments"]),
        ("write transactional-id:payments", transact, ["produce orders"]),
        ("", work, ["consume orders -g crew"]),
    ],
)
def test_an_operation_of_the_sdk(filled: Shared, before: str, operation: Callable, grants: list[str]) -> None:
    user = new_user(filled)
    follow(filled, user, before and f"ottla acl grant {user} {before}")
    with filled.connect(user) as client, pytest.raises((NotAuthorized, TransactionAborted)) as refused:
        operation(client)
    assert follow(filled, user, str(refused.value)) == grants
    with filled.connect(user) as client:
        operation(client)


def test_the_advice_is_safe_for_a_shell_and_no_broader_than_the_need() -> None:
    needs = [Need("write", "topic", "out"), Need("describe", "topic", "out"), Need("read", "topic", "-in")]
    needs += [Need("read", "group", "a b; c"), Need("write", "transactional-id", "app-5f3a", granted_as="app-*")]
    assert grant_commands("ann", needs) == [
        "ottla acl grant ann consume topic:-in -g 'a b; c'",
        "ottla acl grant ann write topic:out 'transactional-id:app-*'",
    ]


def test_a_team_gets_only_names_with_its_prefix() -> None:
    resources = {resource_text(entry) for entry in entries_for("ann", "team", ["pay."], (), "*", "allow")}
    assert all(each.endswith("pay.*") for each in resources)
    assert {"topic:pay.*", "topic:dlq.pay.*", "group:pay.*", "transactional-id:pay.*"} < resources


@pytest.mark.parametrize("prefix", ["*", "pay", "pay*", "dlq.", "dlq.b.*", "connect-", "streams-*", "cluster-", "__"])
def test_a_prefix_that_reaches_other_teams_is_refused(prefix: str) -> None:
    with pytest.raises(ConfigError, match="prefix"):
        entries_for("ann", "team", [prefix], (), "*", "allow")


@pytest.mark.parametrize(
    ("grants", "cause"),
    [
        (["team 'x.*'", "write topic:x.a --deny --host 127.0.0.0/24"], "an ACL entry denies this"),
        (["team 'x.*' --host 10.0.0.0/8"], "only from other addresses"),
    ],
)
def test_no_grant_is_advised_where_it_would_not_help_or_would_undo_a_restriction(filled, grants, cause) -> None:
    user = new_user(filled)
    follow(filled, user, "\n".join(f"ottla acl grant {user} {words}" for words in grants))
    output = filled.command(user, "produce x.a < line")[1]
    assert (cause in output, "acl grant" in output) == (True, False), output


def test_users_manage_their_own_tokens_with_their_password(shared: Shared) -> None:
    user = new_user(shared)
    with shared.connect("admin") as client:
        foreign = next(each for each in client.admin.list_tokens() if each.user == "b")
    with sync.connect(shared.running, user=user, password=PASSWORD) as client:
        [own] = client.admin.list_tokens()
        client.admin.remove_token(own.token_id)
        assert client.admin.list_tokens() == ()

    async def remove_foreign() -> object:
        async with connect(shared.running.servers, user=user, password=PASSWORD) as client:
            return (await client.cluster.ask_any(RemoveTokensRequest((foreign.digest,))))[0].error

    assert asyncio.run(remove_foreign()) is ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def test_a_grant_for_nobody_and_a_revocation_that_leaves_other_hosts_are_reported(shared: Shared) -> None:
    assert "there is no user tpyo" in shared.command("admin", "acl grant tpyo team 'h.*' --host 10.0.0.0/8")[1]
    assert "Warning" not in shared.command("admin", "acl grant a consume h.x")[1]
    shared.command("admin", "acl grant tpyo team 'h.*'")
    assert "entries remain for 10.0.0.0/8" in shared.command("admin", "acl revoke tpyo team 'h.*'")[1]
