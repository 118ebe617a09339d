"""Two teams do all their work with the grant of their prefix, and neither sees or changes anything of the other.

Team a names b's resources in every command, route and request. Their content has a marker, as have the names of b's
other resources, and no output that a gets may contain it. The tables are compared with the product's, so anything new
needs a row. The console reads only these routes. Connect and Streams have a matrix of their own.
"""

import asyncio
import json
import random
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, get_args
from uuid import UUID

import msgspec
import pytest
from msgspec import inspect

from ottla.broker.api.request_table import is_change
from ottla.broker.http.route_table import ROUTES, SCHEMA_PATHS, RouteProtection
from ottla.broker.kafka.request_table import REQUESTS
from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.client import OttlaError, connect
from ottla.protocol import trash
from ottla.protocol.primitives import topic_id_bytes
from ottla.protocol.requests import ErrorResponse, Request
from tests.broker.kafka.examples import example as kafka_example
from tests.broker.kafka.kio_bytes import frame_of, request_class
from tests.broker.security.sample_requests import example
from tests.cli.command_names import commands_with, without_row
from tests.helpers.polling import until, wait_until

from .shared_cluster import Shared, shared

pytestmark = pytest.mark.slow

__all__ = ["shared"]  # fixtures

MARKERS = {"a": "antelope", "b": "bumblebee"}


def rows(text: str) -> list[str]:
    return [row.strip() for row in re.split(r"[|\n]", text.strip())]


# In these tables, @ is a team's prefix and % its marker.
OWN_COMMANDS = rows("""
topic create @orders -c key.index=true | topic create @% | topic create @spare | topic grow @spare -p 2
topic set @orders retention.groups=@% | topic show @orders | topic show @orders -a
partition ls @orders | partition show @orders | topic create @orders --if-not-exists
apply @toml --dry-run | apply @toml --prune @declared | apply @toml --check
produce @orders -k : < %.txt | produce @spare --file %.txt --transaction @txn | get @orders %
consume @orders | consume @orders -g @readers -n 1 | consume @orders -g @% -n 1 | consume @spare -g @old -n 1
sql 'from "@orders"' | txn show @txn
group show @readers | group seek @readers --to start -y | group forget @old @spare -y | group rm @old -y
group seek @readers --undo -y
queue set -g @workers --ordered --attempts 1 | queue put @jobs -k : < %.txt | queue work @jobs -g @workers -n 1 -- true
queue show @jobs -g @workers | queue pause @jobs -g @workers | queue resume @jobs -g @workers
queue set -g @others --dead-letters dlq.@% | queue dead @jobs -g @workers | queue dead @jobs -g @workers --retry -y
schema add @orders-value %.avsc | schema add @%-value %.avsc | schema add @Money %-money.avsc
schema add @spare-value %.avsc | schema check @orders-value %.avsc | schema show @orders-value | schema show @Money
schema set @orders-value compatibility=FULL | schema rm @spare-value -y
bench produce -t @bench --count 1 | bench consume -t @bench | bench end-to-end -t @bench --count 1
topic trim @spare --to end -y | topic rm @spare -y
topic undelete @spare | topic trim @spare --to end --for-good -y | topic rm @spare --for-good -y | topic purge @spare -y
topic create @bin | produce @bin < %.txt | topic rm @bin -y | topic undelete @bin --as @%-bin | topic rm @%-bin -y
topic create @bin | topic rm @bin -y
""")
"""Each team runs these for its own prefix, in this order. For the other's, they are refused."""
LISTS = rows(
    "export | topic ls | partition ls | group ls | queue ls | schema ls | txn ls | consume --pattern '.*orders'"
)
LISTS += ["topic ls --deleted"]
"""These show a team's own resources."""
OTHER_COMMANDS = rows("""
acl grant a team b.* | acl ls | acl revoke b -y | acl test b read topic:b.orders | audit | txn ls --hanging
txn abort b.txn -y | mirror run --from 127.0.0.1:1 | mirror show | mirror promote -y | mirror resync -y
mirror switch -y | mirror failover -y | mirror drill -y | mirror resend removed.20270101-120000-000.b.orders -y
mirror return -y | backup create other | backup restore other -y | cert show | cert ca | remote check
remote take-over -y | remote deleted | remote undelete b.orders | remote purge b.orders -y | remote resume b.orders -y
config ls | config set log.retention.ms=7d | config unset log.retention.ms | doctor | health | status | top -n 1
rebalance -y | quorum ls | node decommission 1 -y | node drain 1 | node ls | node replace 1 --by 2 -y | node undrain 1
partition elect b.orders | partition move b.orders --to 1 | topic scrub b.orders | quota ls
quota set --user b produce=1 | quota unset --user b | schema set compatibility=NONE | schema set a.x-value mode=IMPORT
secure --generate | secure forget | secure off | secure on | secure status | secure trial | token add b | token ls
token rm abcdefgh | upgrade check | upgrade finalize -y | upgrade status | user add eve --generate | user ls
user passwd b --generate | user rm b -y | user show b | streams ls
""")
"""These are for operators, or show nothing to a team."""
ELSEWHERE = ("connect", "streams", "schema copy", "quorum recover", "cert client")
"""The last three need another registry, or the cluster's secret."""
MANIFEST = """
topics."@declared".retention.ms = "30d"
queues."@declared".dead_letters = "dlq.@declared"
schemas."@declared-value" = { text = '"int"', compatibility = "FULL" }
"""


def of(team: str, text: str, marker: str | None = None) -> str:
    return text.replace("@", f"{team}.").replace("%", marker or MARKERS[team])


def assert_hidden(output: Any, what: object) -> None:
    assert MARKERS["b"] not in str(output), (what, output)


async def work(shared: Shared, team: str) -> None:
    """Leave a dead letter, and a transaction whose id has the marker."""
    async with connect(shared.running.servers, token=shared.tokens[team]) as client:
        async with client.transaction(of(team, "@%")) as transaction:
            await transaction.send(of(team, "@jobs"), MARKERS[team].encode(), MARKERS[team].encode())
        async with client.queue(of(team, "@jobs"), group=of(team, "@workers")) as queue:
            await (await anext(aiter(queue))).reject(MARKERS[team])

        # The node writes the dead letter and ends the transaction after it has responded.
        async def is_settled() -> bool:
            letters, admin = of(team, "dlq.@jobs"), client.admin
            return (
                any(each.name == letters for each in await admin.list_topics(current=True))
                and (await admin.describe_topic(letters)).partitions[0].end_offset == 1
                and all(each.state == "CompleteCommit" for each in (await admin.list_transactions()).transactions)
            )

        await until(is_settled)


def state_of_b(shared: Shared) -> object:
    with shared.connect("admin") as client:
        admin, is_foreign = client.admin, re.compile(r"(dlq\.)?a\.|__").match
        topics = [each.name for each in admin.list_topics(current=True) if not is_foreign(each.name)]
        groups = [each.group_id for each in admin.list_groups().groups if not is_foreign(each.group_id)]
        return (
            [(name, admin.topic_config(name), admin.describe_topic(name).partitions) for name in topics],
            [(name, admin.group_config(name), admin.describe_group(name).partitions) for name in groups],
            [each for each in admin.list_transactions().transactions if each.transactional_id.startswith("b.")],
            (
                [(it.topic_id, it.reason, it.records) for it in admin.list_trash() if it.name.startswith("b.")],
                admin.list_acls(),
                admin.list_users(),
                admin.list_tokens(),
                admin.list_quotas(),
                admin.broker_config(None),
            ),
            [shared.command("admin", f"schema ls '{prefix}*'") for prefix in ("b", "[!ab]")],
        )


@pytest.fixture(scope="module")
def busy(shared: Shared) -> Shared:
    for team, marker in MARKERS.items():
        (shared.directory / f"{marker}.txt").write_text(f"{marker}:{marker}\n")
        for suffix, name in (("", "Order"), ("-money", "Money")):
            schema = {"type": "record", "name": name, "fields": [{"name": marker, "type": "int"}]}
            (shared.directory / f"{marker}{suffix}.avsc").write_text(json.dumps(schema))
        (shared.directory / f"{team}.toml").write_text(of(team, MANIFEST))
        for words in OWN_COMMANDS:
            code, output = shared.command(team, of(team, words))
            assert (code, "grant" in output) == (0, False), (words, output)
        asyncio.run(work(shared, team))
    return shared


@pytest.fixture
def teams(busy: Shared) -> Iterator[Shared]:
    before = state_of_b(busy)
    assert MARKERS["b"] in str(before)
    yield busy
    assert state_of_b(busy) == before


# --- commands ---------------------------------------------------------------------------------------------------------


def test_every_command_is_in_the_matrix() -> None:
    missing = without_row(commands_with("--servers"), [*OWN_COMMANDS, *LISTS, *OTHER_COMMANDS])
    assert {name for name in missing if not name.startswith(ELSEWHERE)} == set()


def test_commands(teams: Shared) -> None:
    for words in OWN_COMMANDS:
        code, output = teams.command("a", of("b", words, MARKERS["a"]))
        assert (code, "may not" in output) == (1, True), (words, output)
        assert_hidden(output, words)
    for words in LISTS:
        code, output = teams.command("a", words)
        assert (code, "a." in output or MARKERS["a"] in output, "b." in output) == (0, True, False), (words, output)
        assert_hidden(output, words)
    for words in OTHER_COMMANDS:
        assert_hidden(teams.command("a", words), words)


def test_an_undo_neither_names_nor_changes_a_hidden_topic(teams: Shared) -> None:
    assert teams.command("admin", of("b", "group seek a.mixed -t a.orders -t @% --to end -y"))[0] == 0
    code, output = teams.command("a", "group seek a.mixed --undo -y")
    assert_hidden(output, "undo")
    assert (code, "1 topic that you may not see" in output) == (0, True), output
    shown = teams.command("admin", "group show a.mixed")[1]
    assert (MARKERS["b"] in shown, "a.orders" in shown) == (True, False)
    assert teams.command("admin", "group rm a.mixed -y")[0] == 0


def test_an_undelete_under_another_name_leaves_the_groups_of_others(teams: Shared) -> None:
    for user, words in (
        ("a", "topic create a.public"),
        ("a", "group seek a.own -t a.public --to end -y"),
        ("admin", "group seek b.readers -t a.public --to end -y"),
        ("a", "topic rm a.public -y"),
    ):
        assert teams.command(user, words)[0] == 0
    assert "positions of 1 group" in teams.command("a", "topic undelete a.public --as a.copy")[1]


def test_a_reader_undeletes_a_copy_and_leaves_the_topic_in_the_trash(teams: Shared) -> None:
    for user, words in (
        ("admin", "topic create lent"),
        ("admin", "acl grant a read topic:lent"),
        ("admin", "topic rm lent -y"),
        ("a", "topic undelete lent --as a.borrowed"),
        ("admin", "acl revoke a read topic:lent"),
        ("admin", "topic undelete lent"),
        ("admin", "topic rm lent --for-good -y"),
    ):
        code, output = teams.command(user, words)
        assert code == 0, output


def test_the_audit_log_can_be_protected(teams: Shared) -> None:
    assert teams.command("admin", "topic set __audit protected=true")[0] == 0
    assert "is protected" in teams.command("admin", "topic set __audit retention.ms=1d")[1]


def test_a_team_applies_files_with_its_own_grant(teams: Shared) -> None:
    def apply(text: str, options: str = "") -> str:
        (teams.directory / "own.toml").write_text(text)
        output = teams.command("a", f"apply own.toml {options}")[1]
        assert_hidden(output, text)
        return output

    exported = re.sub("Not exported.*", "", teams.command("a", "export")[1])
    assert_hidden(exported, "export")
    assert "The cluster matches" in apply(exported, "--prune a. --prune b. --allow-data-loss")
    assert "may not" in apply('[teams."b.*"]\nmembers = ["a"]')
    assert "Made 1 change" in apply('[topics."a.declared"]\nretention.ms = "40d"')
    assert "may delete records" in apply('[topics."a.declared"]')
    assert "Made 3 changes" in apply("[topics]\n[queues]\n[schemas]", "--prune a.declared --allow-data-loss")


# --- routes -----------------------------------------------------------------------------------------------------------

QUEUE = "/v1/queues/@jobs/groups/@workers"
VALUE = '"value": {"type": "BINARY", "data": "MQ=="}'  # orders has a subject and plain records, so it refuses JSON
RECORD = f"{{{VALUE}}}"
OWN_ROUTES = rows(f"""
GET /v1/topics/@orders | GET /v1/topics/@orders/records?from=start | GET /v1/topics/@orders/records/0/0/value
POST /v1/topics/@orders/records {RECORD} | POST /v3/clusters/-/topics/@orders/records {RECORD}
PUT /v1/topics/@orders/keys/k {RECORD} | GET /v1/topics/@orders/keys/k | GET /v1/topics/@orders/keys/k/history
DELETE /v1/topics/@orders/keys/k | GET /v1/topics/@orders/search?find=e
GET /v1/history/series?topic=@orders | GET /v1/history/series?group=@readers
GET /v1/history/series?topic=@orders&node=1
GET /v1/topics/@orders/clients | GET /v1/topics/@orders/flow | GET /v1/topics/@orders/traffic
GET /v1/topics/@orders/partitions/0/frequent-keys
POST /v1/topics {{"topic": "@new"}} | PATCH /v1/topics/@new/configs {{"configs": {{"retention.ms": "9999999"}}}}
POST /v1/topics/@new/partitions {{"total": 2}} | DELETE /v1/topics/@new
GET /v1/topics/@orders/losses | GET /v1/topics/@orders/losses?setting=retention.ms&value=1
GET /v1/groups/@readers | POST /v1/groups/@readers/offsets {{"to": "end"}} | DELETE /v1/groups/@readers?dry_run=true
POST /v1/transactions {{"records": [{{"topic": "@orders", {VALUE}}}]}} | GET /v1/transactions/@txn
GET {QUEUE} | GET {QUEUE}/dead-letters | GET {QUEUE}/dead-letters/records | POST {QUEUE}/dead-letters/retry
POST {QUEUE}/pause | POST {QUEUE}/resume
POST {QUEUE}/dead-letters/records/retry {{"jobs": [{{"partition": 0, "offset": 0}}]}}
POST /v1/queues/@jobs {RECORD} | POST {QUEUE}/leases {{}} | POST {QUEUE}/leases/settle {{"ack": ["0.1.1.1"]}}
GET /subjects/@orders-value/versions/1 | GET /subjects/@Money/versions/1/schema | GET /config/@orders-value
POST /subjects/@new-value/versions {{"schema": "\\"int\\""}} | PUT /config/@new-value {{"compatibility": "NONE"}}
POST /compatibility/subjects/@new-value/versions/1 {{"schema": "\\"int\\""}} | DELETE /subjects/@new-value
""")
"""Each works for a team's own prefix, and is refused for the other's."""
OTHER_ROUTES = rows("""
GET / | GET /console/v/x | GET /health/live | GET /health/ready | GET /health/settled | POST /v1/login | GET /v1/ca
GET /v1/stream | GET /openapi.json | GET /v1/session | POST /v1/session | POST /v1/worker-certificates {}
GET /v1/trash | GET /v1/trash?match=b. | POST /v1/trash/b.gone/undelete {}
GET /v1/topics | GET /v1/groups | GET /v1/group-lags | GET /v1/transactions | POST /v1/transactions/b.txn/abort
GET /v1/hanging-transactions | POST /v1/hanging-transactions/b.orders/0/1/abort | GET /v1/cluster | GET /v1/problems
GET /v1/history/series | GET /v1/history/series?node=1 | GET /v1/nodes/1/traffic | GET /v1/history/events?limit=500
GET /v1/history/events?resource=topic:b.orders | GET /v1/history/events?match=b.
POST /v1/nodes/1/drain | POST /v1/nodes/1/undrain | GET /v1/mirrors | GET /v1/mirrors/main/topics | GET /v1/clients
GET /v1/client-metrics | GET /v1/client-metrics/x | GET /v1/security | POST /v1/security {"mode": "open"}
GET /v1/refusals | DELETE /v1/refusals | GET /v1/users | POST /v1/users {"user": "eve", "password": "a-long-password"}
PATCH /v1/users/b {"password": "another-long-password"} | DELETE /v1/users/b | GET /v1/tokens
POST /v1/tokens {"user": "b"} | DELETE /v1/tokens/x | GET /v1/acls
DELETE /v1/acls?user=b&operations=all&resource=topic:b.*
POST /v1/acls {"user": "a", "operations": "team", "resources": ["b.*"]} | GET /v1/quotas | DELETE /v1/quotas?user=b
GET /v1/acls/test?user=b&operation=read&resource=topic:b.orders
POST /v1/quotas {"user": "b", "produce": 1}
GET /metrics | GET /metrics/kafka | GET /metrics/clients | GET /v1/node | GET /v1/metadata/id
GET /subjects | GET /subjects?deleted=true&subjectPrefix=b | GET /schemas | GET /contexts | GET /config | GET /mode
PUT /config {"compatibility": "NONE"} | PUT /mode/a.x-value {"mode": "IMPORT"} | GET /associations
POST /subjects/a.c-key/versions {"schema": "[]", "references": [{"name": "M", "subject": "b.Money", "version": 1}]}
GET /v1/connectors | GET /v1/connectors/b.c | DELETE /v1/connectors/b.c | GET /v1/connectors/b.c/offsets
POST /v1/connectors/b.c/pause | POST /v1/connectors/b.c/resume | POST /v1/connectors/b.c/stop
POST /v1/connectors/b.c/restart | GET /v1/connectors/b.c/dead-letters/records | GET /v1/streams | GET /v1/streams/b.app
GET /v1/streams/b.app/dead-letters/records
""") + [f"GET /schemas/ids/{number}{part}" for number in range(1, 7) for part in ("", "/subjects", "/versions")]


def call(shared: Shared, user: str, row: str) -> tuple[int, str]:
    method, path, *body = row.split(" ", 2)
    headers = {"Authorization": f"Bearer {shared.tokens[user]}", "Content-Type": "application/json"}
    request = urllib.request.Request(
        f"http://{shared.running.servers[0]}{path}", "".join(body).encode() or None, headers, method=method
    )
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def test_every_route_is_in_the_matrix() -> None:
    called = [" ".join(row.split(" ")[:2]).partition("?")[0] for row in (*OWN_ROUTES, *OTHER_ROUTES)]
    for (method, path), route in ROUTES.items():
        if route.protection not in (
            RouteProtection.PROOF,
            RouteProtection.BOOTSTRAP,
        ):  # those need the cluster's secret
            pattern = re.sub(r"{\w+}", "[^/]+", path.replace("{rest}", ".*"))
            pattern = f"{'[A-Z]+' if path in SCHEMA_PATHS else method} {pattern}"
            assert any(re.fullmatch(pattern, row) for row in called), (method, path)


def test_routes(teams: Shared) -> None:
    for row in OWN_ROUTES:
        status, body = call(teams, "a", of("a", row))
        assert status < 300, f"{row}: {body}"
        assert_hidden(body, row)
        status, body = call(teams, "a", of("b", row))
        assert status in (403, 404) or "may not" in body, (row, body)
        assert_hidden(body, row)
    for row in OTHER_ROUTES:
        status, body = call(teams, "a", row)
        assert "/openapi.json" not in body or status == 200, (row, body)  # the row itself is wrong
        assert_hidden(body, row)
    assert sum(MARKERS["b"] in call(teams, "b", row)[1] for row in OTHER_ROUTES if "/ids/" in row) >= 2


def test_a_team_sees_only_its_own_events(teams: Shared) -> None:
    def events(user: str, query: str = "") -> list[dict[str, Any]]:
        status, body = call(teams, user, f"GET /v1/history/events?limit=500&{query}")
        assert status == 200
        return json.loads(body)["events"]

    assert teams.command("admin", "topic set a.orders max.message.bytes=777777")[0] == 0
    wait_until(lambda: events("admin", "match=777777"))
    assert {"change", "rebalance"} <= {each["kind"] for each in events("admin", f"match={MARKERS['b']}")}
    own = events("a")
    assert_hidden(own, "events")
    # Events of progress, such as dead jobs and stopped groups, are added as the cluster ages.
    assert {(each["kind"], each["user"]) for each in own} >= {("change", "User:a"), ("rebalance", None)}
    assert {each["user"] for each in own} == {"User:a", None}
    assert all(re.match(r"[\w-]+:(dlq\.)?a\.", each["resource"]) for each in own), own
    for query in (f"match={MARKERS['b']}&limit=1", "resource=topic:b.orders&limit=1", "kinds=node_started&limit=1"):
        assert json.loads(call(teams, "a", f"GET /v1/history/events?{query}")[1])["next"] is None
    assert [call(teams, "a", f"GET /v1/history/series?{it}")[0] for it in ("", "node=1", "group=b.none")] == [403] * 3


# --- requests ---------------------------------------------------------------------------------------------------------
# Every type of request is generated from its definition, with each mix of the teams' names.


class Names:
    """Chooses the names in a request. ``owners`` are the teams of its topics and of its other resources."""

    def __init__(self, shared: Shared, owners: str, kind: int) -> None:
        topics, others = owners
        self.topic, self.group = (f"{topics}.{('orders', 'jobs')[kind]}", f"{others}.{('readers', 'workers')[kind]}")
        self.transaction = f"{others}.txn"
        with shared.connect("admin") as client:
            self.topic_id = next(each.topic_id for each in client.admin.list_topics() if each.name == self.topic)

    def of(self, field: str) -> str:
        if "topic_id" in field:
            return self.topic_id
        return self.transaction if "transaction" in field else self.group if "group" in field else self.topic


def filled(kind: inspect.Type, field: str, names: Names, *, is_full: bool) -> Any:
    """Return a value of a type. Unless ``is_full``, what may be None is None, which often means everything."""
    match kind:
        case inspect.StructType(fields=fields):
            given = [each for each in fields if each.required or (is_full and re.search("topic|group", each.name))]
            return kind.cls(**{each.name: filled(each.type, each.name, names, is_full=is_full) for each in given})
        case inspect.VarTupleType(item_type=item):
            return (filled(item, field, names, is_full=is_full),)
        case inspect.TupleType(item_types=items):
            return tuple(filled(item, "topic_id", names, is_full=is_full) for item in items)
        case inspect.UnionType(types=types) if is_full or not kind.includes_none:
            return filled(types[0], field, names, is_full=is_full)
        case inspect.UnionType():
            return None
        case inspect.StrType(pattern=None):
            return names.of(field)
        case inspect.IntType(ge=low, gt=None):
            return max(low or 0, 0 if re.search("partition|offset|size|wait", field) else 1)
    return example(kind)


def mixes(shared: Shared) -> list[tuple[str, Names]]:
    return [(owners, Names(shared, owners, kind)) for owners in ("bb", "ba", "ab", "aa") for kind in (0, 1)]


async def test_requests_of_the_sdk(teams: Shared) -> None:
    served, all_names = set(), await asyncio.to_thread(mixes, teams)
    async with connect(teams.running.servers, token=teams.tokens["a"]) as client:
        [node] = client.cluster.brokers
        for request_type in get_args(Request):
            for (owners, names), is_full in ((mix, is_full) for mix in all_names for is_full in (True, False)):
                request = filled(inspect.type_info(request_type), "", names, is_full=is_full)
                if is_change(request) and "a" in owners[0] + owners[1] * (owners[0] == "a"):
                    continue  # it would destroy what the later requests read
                with suppress(OttlaError):  # a node closes the connection of a malformed request
                    connection = await client.cluster.connection(node, "main")
                    response = await connection.request(request, timeout_s=30)
                    assert_hidden(msgspec.to_builtins(response, enc_hook=bytes, builtin_types=(bytes,)), request)
                    served.add(request_type)
    assert served == set(get_args(Request))


async def test_the_id_of_a_deleted_topic_gives_no_access(teams: Shared) -> None:
    async with connect(teams.running.servers, token=teams.tokens["b"]) as client:
        [theirs] = [each.topic_id for each in await client.admin.list_trash(of("b", "@%-bin"))]
    async with connect(teams.running.servers, token=teams.tokens["a"]) as client:
        [own] = await client.admin.list_trash("a.bin")
        assert await client.admin.list_trash(theirs) == await client.admin.list_trash("b.bin") == []
        for request in (
            trash.UndeleteRequest(theirs, False, "a.taken", False, theirs),
            trash.UndeleteRequest(theirs, True, "a.taken", True, theirs),
            trash.UndeleteRequest(own.topic_id, False, "b.given", False, theirs),
            trash.PurgeTrashRequest("a.bin", theirs),
            trash.PurgeTrashRequest("b.bin", theirs),
            trash.DescribeCopiesRequest((theirs,), 0),
            trash.ReadCopyRequest(theirs, 0, "", 0, 1),
        ):
            response, _ = await client.cluster.ask_any(request)
            assert isinstance(response, ErrorResponse), request
            assert re.search("may not|is not an id", response.message), response
            assert_hidden(response, request)
        assert "a.taken" not in {each.name for each in await client.admin.list_topics(current=True)}


def test_requests_of_kafka(teams: Shared) -> None:
    raw, served, seen, all_names = teams.kafka("a"), set(), b"", mixes(teams)
    for key, versions in SUPPORTED_VERSIONS.items():
        rng = random.Random(key)
        for version in (versions.oldest, versions.newest):
            for owners, names in all_names:
                if (
                    (REQUESTS[key].is_change or "GROUP" in key.name)
                    and owners[0] == "a"
                    and not key.name.endswith("DESCRIBE")
                ):
                    continue
                topic_id = UUID(bytes=topic_id_bytes(names.topic_id))
                request = kafka_example(request_class(key, version), rng, names.of, topic_id)
                if key is ApiKey.PRODUCE and request.acks == 0:
                    continue
                raw.send(frame_of(request))
                if (response := raw.receive()) is None or key.name.startswith("SASL"):
                    raw.close()
                    raw = teams.kafka("a")
                assert_hidden(response, request)
                served |= {key} if response else set()
                seen += response or b""
    raw.close()
    assert served == set(SUPPORTED_VERSIONS)
    assert MARKERS["a"].encode() in seen
