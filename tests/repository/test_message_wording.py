"""No code tests the wording of one of Ottla's messages. It reads ``error.reason`` and ``error.facts`` instead."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
LEGACY = "protocol/legacy.py"
OF_OTHERS = {
    "broker/api/controller_client.py": "msgspec",
    "broker/config.py": "msgspec and tomllib",
    "broker/peers/controller_channel.py": "OpenSSL",
    "broker/security/scram.py": "SCRAM",
    "cli/main.py": "click",
    "cli/sql/run.py": "DuckDB",
    "client/cluster/connection.py": "OpenSSL",
    "client/outbox/connections.py": "SQLite",
    "client/typed/models.py": "pydantic",
    "connect/connectors/http/sink.py": "web servers",
    "connect/connectors/http/webhook.py": "cramjam",
    "connect/connectors/iceberg/commits.py": "PyIceberg",
    "connect/connectors/iceberg/locations.py": "PyIceberg",
    "connect/connectors/kafka/topics.py": "Kafka",
    "connect/connectors/outbox/sqlite.py": "SQLite",
    "connect/connectors/postgres/connection.py": "PostgreSQL",
    "connect/connectors/postgres/replication.py": "PostgreSQL",
    "connect/connectors/redis/sink.py": "Redis",
    "connect/connectors/singer/protocol.py": "Singer",
    "connect/connectors/sqlite/source.py": "SQLite",
    "log/batch/compression.py": "cramjam",
    "objects/bucket_store.py": "obstore",
    "mirror/settings.py": "msgspec",
    "protocol/frames.py": "msgspec",
    "protocol/json_text.py": "msgspec",
    "schemas/protobuf/protoc.py": "protoc",
}
"""The files that read the messages of other software, which has no code for these cases."""
OF_NAMES = "cli/cluster/dev_nodes.py", "connect/workers/rest/plugins.py"
"""These look for the names of options and settings in a message, and decide nothing but how it is shown."""

_TEXT = re.compile(
    r"str\([\w.]*(?:error|refus|fail|cause|problem|lost)\w*\)|\.args\[0\]|getMessage\(\)"
    r"|(?:^|\.)(?:message|msg|detail|hint|problem|remedy|refusal|warning)(?:\.\w+\(\))?$"
)
_STRING_TESTS = ("startswith", "endswith", "partition", "rpartition", "removeprefix", "removesuffix", "replace", "find")
_PATTERN_TESTS = ("search", "match", "fullmatch", "findall")
_IN_JAVASCRIPT = re.compile(
    r"\.(?:message|detail|hint|problem|remedy|warning|summary)\??\.(?:includes|startsWith|endsWith|match|search)\("
    r"|\.test\([\w.?]*\.(?:message|detail|hint|problem|remedy|warning|summary)\)"
)


def _is_text(node: ast.AST) -> bool:
    return _TEXT.search(ast.unparse(node)) is not None


def _has_words(node: ast.AST) -> bool:
    """Return whether an expression has a word, or a constant that may be one."""
    return any(
        (isinstance(each, ast.Constant) and isinstance(each.value, str) and re.search("[a-zA-Z]{2}", each.value))
        or (isinstance(each, ast.Name) and each.id.isupper())
        or (isinstance(each, ast.Attribute) and each.attr.isupper())
        for each in ast.walk(node)
    )


def _tests_wording(node: ast.AST) -> bool:
    match node:
        case ast.Compare(needle, [ast.In() | ast.NotIn()], [text]):
            return (isinstance(needle, ast.Name) or _has_words(needle)) and _is_text(text)
        case ast.Compare(text, [ast.Eq() | ast.NotEq()], [other]):
            return _has_words(other) and _is_text(text)
        case ast.Call(ast.Attribute(text, name), [needle, *_]) if name in _STRING_TESTS:
            return _has_words(needle) and _is_text(text)
        case ast.Call(ast.Attribute(_, name), [*_, text]) if name in _PATTERN_TESTS:
            return _is_text(text)
    return False


def wording_tests(source: str) -> Iterator[int]:
    return (node.lineno for node in ast.walk(ast.parse(source)) if isinstance(node, ast.expr) and _tests_wording(node))


def sources(suffix: str) -> list[str]:
    packages = [each.parent for each in ROOT.glob("*/py.typed")]
    return [str(path.relative_to(ROOT)) for package in packages for path in package.rglob(f"*{suffix}")]


@pytest.mark.slow
def test_python_reads_only_the_messages_of_other_software() -> None:
    found = {name: lines for name in sources(".py") if (lines := sorted(wording_tests((ROOT / name).read_text())))}
    assert {name: lines for name, lines in found.items() if name not in (LEGACY, *OF_OTHERS, *OF_NAMES)} == {}
    assert OF_OTHERS.keys() <= found.keys()


def test_javascript_reads_no_message() -> None:
    assert [name for name in sources(".js") if _IN_JAVASCRIPT.search((ROOT / name).read_text())] == []


@pytest.mark.parametrize(
    "source",
    [
        '"not ready" in str(error)',
        "SWITCHING in message",
        "any(sign in str(problem) for sign in SIGNS)",
        "response.message != TOPIC_DELETED",
        "message.endswith(StorageFull.ADVICE)",
        'str(refused.args[0]).startswith(f"User:{name} may not")',
        "LIMIT.search(str(error))",
        "error.hint == CERTIFICATE_HINT",
    ],
)
def test_the_check_knows_the_usual_forms(source: str) -> None:
    assert list(wording_tests(source)) == [1]
