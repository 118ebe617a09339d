"""The command line as a whole: its answers without any node, and its exit codes."""

import errno
import io
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from ottla.cli.app import COMMAND_ALIASES, make_app
from ottla.cli.main import run
from ottla.cli.problems import exit_code_for, show_problem
from ottla.cli.sdk import advise
from ottla.client.errors import (
    ConfigError,
    ConnectFailed,
    NotAuthorized,
    OttlaError,
    RecordTooLarge,
    TopicNotFound,
    no_topic,
)
from ottla.client.version import VERSION
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.error_codes import ErrorCode
from tests.helpers.nobody import NOBODY

pytestmark = pytest.mark.slow


def test_version_and_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--version"]) == 0
    assert capsys.readouterr().out == f"ottla {VERSION}\n"
    assert run([]) == 0
    shown = capsys.readouterr().out
    commands = ("start", "dev", "health", "status", "node", "topic", "produce", "consume", "bench")
    assert all(f"\n  {command} " in shown for command in commands)


@pytest.mark.parametrize(
    "arguments",
    [
        ["nope"],
        ["topic", "nope"],
        ["topic", "create"],
        ["dev", "-n", "8"],
        ["dev", "--ephemeral", "--detach"],
        ["consume", "t", "--from", "@-1y"],
        ["consume", "t", "--to", "tomorrow"],
        ["consume", "t", "--from", "5", "--to", "2"],
        ["consume", "t", "--from", "@-1h", "--to", "@-2h"],
        ["consume", "t", "--from", "end", "--to", "start"],
        ["consume", "t", "-f", "--to", "end"],
        ["consume"],
        ["consume", "t", "--pattern", "t.*"],
        ["consume", "--pattern", "t.*", "-f", "-p", "0"],
        ["consume", "--pattern", "t.*", "-f", "--from", "5"],
        ["topic", "trim", "t", "--to", "start"],
        ["consume", "t", "-o", "%q"],
        ["produce", "t", "--acks", "2"],
        ["produce", "t", "-H", "novalue"],
        ["topic", "create", "t", "-c", "novalue"],
        ["start", "--set", "novalue"],
    ],
)
def test_a_wrong_command_line_is_exit_code_2(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(arguments) == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("OTTLA-USAGE: ")
    assert captured.err.count("\n") == 1


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("stream ls", "Try: ottla streams"),
        ("topic describe t", "Try: ottla topic show"),
        ("topic list", "Try: ottla topic ls"),
        ("topic delete t", "Try: ottla topic rm"),
        ("group reset g", "Try: ottla group seek"),
        ("node rm 3", "Try: ottla node decommission"),
        ("config delete a", "Try: ottla config unset"),
        ("publish t", "Try: ottla produce"),
        ("consumer-groups", "Try: ottla group"),
        ("topic zzz", "Try: ottla topic --help"),
        ("topic show", "Try: ottla topic show --help"),
        ("config get log.retention.ms", "Try: ottla config ls"),
        ("consume t --from-beginning", "Try: ottla consume --from start"),
        ("consume t --max-messages 5", "Try: ottla consume -n"),
        ("consume t --property print.key=true", "Try: ottla consume -o"),
        ("consume --topic t", "Try: ottla consume TOPIC"),
        ("produce t --broker-list a:9092", "Try: ottla produce --servers"),
        ("topic create t --replication-factor 3", "Try: ottla topic create --replication"),
        ("topic ls --zzz", "Try: ottla topic ls --help"),
    ],
)
def test_a_command_of_another_tool_suggests_ours(typed: str, hint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(typed.split()) == 2
    assert capsys.readouterr().err.endswith(f" {hint}\n")


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("topic create t -p 0", "'-p' / '--partitions': 0 is below 1."),
        ("topic create t -p six", "'-p' / '--partitions': 'six' is not a whole number."),
        ("dev -n 9", "'-n': 9 is not from 1 to 7."),
        ("topic ls a b", "OTTLA-USAGE: There are too many arguments: a b."),
        ("generate completion", "'bash|zsh|fish'. Choose from: bash, zsh, fish."),
        ("config get a", "OTTLA-USAGE: No such command 'get'. Try: ottla config ls"),
    ],
)
def test_wrong_arguments_are_named_in_plain_language(typed: str, said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(typed.split()) == 2
    assert said in capsys.readouterr().err


def test_the_synonyms_of_other_tools_map_to_existing_commands() -> None:
    top = typer.main.get_command(make_app()).commands  # type: ignore[attr-defined]
    below = [set(group.commands) for group in top.values() if hasattr(group, "commands")]
    assert set(COMMAND_ALIASES) <= set(top).union(*below)


@pytest.mark.parametrize("words", ["topic ls", "topic", "produce", "dev", "dev kill", "streams run", "cert ca"])
def test_only_the_named_command_is_built_and_its_help_is_the_same(
    words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = [*words.split(), "--help"]
    assert list(typer.main.get_command(make_app(arguments)).commands) == arguments[:1]
    make_app()(arguments, standalone_mode=False, prog_name="ottla")
    whole = capsys.readouterr().out
    assert (run(arguments), capsys.readouterr().out) == (0, whole)


def test_a_name_that_no_topic_can_have_is_refused_without_input(capsys: pytest.CaptureFixture[str]) -> None:
    for command in (["produce"], ["queue", "put"]):
        assert run([*command, "bad topic", "--servers", NOBODY]) == 1
        assert capsys.readouterr().err.startswith("OTTLA-INVALID-TOPIC: ")


def test_nobody_there_is_exit_code_1(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status", "--servers", NOBODY]) == 1
    captured = capsys.readouterr()
    assert captured.err.startswith("OTTLA-CONNECT-FAILED: no node answered")
    assert NOBODY in captured.err


def test_health_of_nobody_is_bad(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["health", "--servers", NOBODY]) == 1
    assert "unreachable" in capsys.readouterr().out


def test_a_cluster_that_is_not_there_is_exit_code_3(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for verb in (["stop"], ["wipe", "-y"], ["kill", "1"], ["pause", "1"], ["resume", "1"], ["restart", "1"]):
        assert run(["dev", *verb, "--data", str(tmp_path)]) == 3
        assert capsys.readouterr().err.startswith("OTTLA-NOT-FOUND: there is no cluster in ")


def test_settings_are_checked_before_anything_starts(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["start", "--set", "num.partition=3"]) == 1
    assert capsys.readouterr().err.rstrip().endswith("Did you mean num.partitions?")


@pytest.mark.parametrize(
    ("error", "line", "code"),
    [
        (OttlaError("it broke"), "OTTLA-ERROR: it broke.", 1),
        (ConfigError("no such thing.", hint="Do that."), "OTTLA-CONFIG: no such thing. Do that.", 1),
        (TopicNotFound("no topic x"), "OTTLA-UNKNOWN-TOPIC-OR-PARTITION: no topic x.", 3),
        (NotFound("no node 9"), "OTTLA-NOT-FOUND: no node 9.", 3),
        (UsageProblem("what?"), "OTTLA-USAGE: what?", 2),
        (NotFound("no node 9", hint="See: ottla node ls"), "OTTLA-NOT-FOUND: no node 9. See: ottla node ls", 3),
    ],
)
def test_the_shape_of_an_error(error: OttlaError, line: str, code: int) -> None:
    assert show_problem(error) == line
    assert exit_code_for(error) == code


def test_help_loads_nothing_heavy() -> None:
    """These modules would make `ottla --help` slower than its 200 ms."""
    script = (
        "import sys; from ottla.cli.main import run; run(['--help']);"
        "heavy = {'aiohttp', 'asyncio', 'msgspec', 'rich', 'structlog', 'uvloop', 'cramjam', 'pysyncobj'};"
        "sys.exit(','.join(heavy & set(sys.modules)) or 0)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_a_command_imports_no_other_command() -> None:
    script = "import sys; from ottla.cli.main import run; run(['consume', '--help']); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    declarations = [name for name in done.stdout.split() if name.startswith("ottla.cli.") and name.endswith("commands")]
    assert declarations == ["ottla.cli.records.commands"]


def test_no_answer_and_a_no_change_nothing(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    for typed, output in (
        ("", "Use -y to skip the prompt."),
        ("n\n", "Nothing changed."),
        ("\n", "Nothing changed."),
    ):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        assert run(["group", "rm", "g", "--servers", NOBODY]) == 1
        assert output in capsys.readouterr().err


def test_a_reader_that_has_had_enough_is_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def gone(*arguments: object) -> None:
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    monkeypatch.setattr("ottla.cli.records.consume.consume", gone)
    assert run(["consume", "t"]) == 0


def test_a_directory_that_cannot_be_created_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("")
    assert run(["dev", "--data", str(tmp_path / "file" / "x")]) == 1
    error = capsys.readouterr().err
    assert error.startswith("OTTLA-DATA-UNUSABLE: ")
    assert "--data DIR" in error


def test_a_bad_file_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for content, output in (("= 1", "is not TOML"), ("zzz = 1", "'zzz' in ")):
        (tmp_path / "node.toml").write_text(content)
        assert run(["start", "--config", str(tmp_path / "node.toml")]) == 1
        error = capsys.readouterr().err
        assert output in error
        assert "node.toml" in error


def failed_at(address: str, reason: Reason, **facts: int) -> ConnectFailed:
    return ConnectFailed([("c:1", "refused"), (address, OttlaError("any words", info=ErrorInfo(reason, facts)))])


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (no_topic("a.b"), "ottla topic create a.b,"),
        (TopicNotFound("t has partitions 0 to 5, not 9."), None),
        (RecordTooLarge(2, 1), "ottla topic set TOPIC max.message.bytes=N"),
        (failed_at("a:1", Reason.NOT_READY), "ottla health --servers a:1"),
        (ConnectFailed([("a:1", "refused")]), "--servers HOST:PORT"),
        (
            NotAuthorized(ErrorCode.GROUP_AUTHORIZATION_FAILED, "User:a b may not read group:c d."),
            "ottla acl grant 'a b' consume -g 'c d'",
        ),
        (
            NotAuthorized(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "User:shop may not write topic:t."),
            "ottla acl grant shop write topic:t",
        ),
        (failed_at("a:1", Reason.WRONG_HOST_NAME), "tls.names"),
        (failed_at("b:1", Reason.TLS_REQUIRED), "ottla login b:1"),
        (failed_at("b:1", Reason.WRONG_PORT, http_port=2), "--servers b:2"),
    ],
)
def test_advice_uses_the_terms_of_the_command_line(error: OttlaError, advice: str | None) -> None:
    given = advise(error, "a:1")
    assert given is None if advice is None else given is not None and advice in given


def test_the_data_of_dev_may_stand_before_its_subcommand(tmp_path, capsys):
    before = run(["dev", "--data", str(tmp_path), "stop"]), capsys.readouterr()
    assert before == (run(["dev", "stop", "--data", str(tmp_path)]), capsys.readouterr())


def test_normalize_is_true_or_false(capsys):
    assert run(["schema", "set", "normalize=yes"]) == 2
    assert "not true or false" in capsys.readouterr().err
