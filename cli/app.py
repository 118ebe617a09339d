"""The `ottla` command line: builds the tree of commands, and rewords Click's usage errors.

The code behind a command is imported when the command runs, so that `--help` stays quick.
"""

import os
import re
import sys
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from ottla.client.version import VERSION
from ottla.common import compiled

from .backup.commands import backup_app
from .cluster.dev_commands import dev_app
from .cluster.upgrade_commands import upgrade_app
from .connect.commands import connect_app
from .generate.commands import COMPLETE_VARIABLE, generate_app
from .help import use_own_classes
from .logins import add_login_options
from .manage.config_commands import config_app
from .manage.group_commands import group_app
from .manage.log_commands import log_app
from .manage.node_commands import node_app
from .manage.partition_commands import partition_app, rebalance_command
from .manage.queue_commands import queue_app
from .manage.quorum_commands import quorum_app
from .manage.topic_commands import topic_app
from .manage.transaction_commands import transaction_app
from .manifest.commands import apply_command, export_command
from .mirror.commands import mirror_app
from .options import DEFAULT_SERVERS, ConfigFile, OutputOption, Servers, Watch, examples, interval, seconds
from .output import Output
from .records.commands import bench_app, consume_command, get_command, produce_command
from .remote.commands import remote_app
from .schemas.commands import schema_app
from .security.commands import (
    acl_app,
    audit_command,
    cert_app,
    login_command,
    logout_command,
    quota_app,
    secure_app,
    token_app,
    use_command,
    user_app,
)
from .sql.commands import sql_command
from .streams.commands import streams_app


def make_app(arguments: Sequence[str] = ()) -> typer.Typer:
    """Build the whole command line, or only the command that ``arguments`` begin with.

    Typer inspects the options of every registered command before it runs one, which takes longer than many commands.
    """
    app = typer.Typer(
        description="Ottla is a replicated log, with one process per node and built-in consensus.",
        epilog=examples("ottla dev -n 3", "ottla topic ls"),
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )
    app.callback()(_root)
    _add_nodes(app)
    _add_topics(app)
    _add_security(app)
    _add_records(app)
    _keep_only(app, arguments)
    add_login_options(app)
    use_own_classes(app)
    if COMPLETE_VARIABLE in os.environ:  # ``add_completion`` would do this too, but would add two options
        from typer.completion import completion_init  # type: ignore[attr-defined]

        completion_init()
    return app


def _keep_only(app: typer.Typer, words: Sequence[str]) -> None:
    """If ``words`` begin with a command, remove all other commands. Otherwise keep all, for help and suggestions."""
    commands = [command for command in app.registered_commands if command.name in words[:1]]
    groups = [group for group in app.registered_groups if group.name in words[:1]]
    if commands or groups:
        app.registered_commands, app.registered_groups = commands, groups
    for group in groups:
        if group.typer_instance is not None:
            _keep_only(group.typer_instance, words[1:])


def _add_nodes(app: typer.Typer) -> None:
    app.command(
        "start",
        description="Run one node until SIGTERM or Ctrl-C.",
        epilog=examples("ottla start", "ottla start --data node1 --set num.partitions=12"),
    )(_start)
    app.add_typer(dev_app(), name="dev")
    app.command(
        "health",
        description="Check that every node is settled and the quorum has a leader. The exit code is 0 if so.",
        epilog=examples("ottla health", "ottla health -w --exit-when-healthy --timeout 30"),
    )(_health)
    app.command(
        "status",
        description="Show nodes, quorum, disk space and unhealthy partitions.",
        epilog=examples("ottla status", "ottla status -o json"),
    )(_status)
    app.command(
        "top",
        description="Show the load of nodes, topics and groups until Ctrl-C.",
        epilog=examples("ottla top", "ottla top -n 1 -o json"),
    )(_top)
    app.command(
        "doctor",
        description="Report problems of the cluster, and how to solve them. The exit code is 1 if one is an error.",
        epilog=examples("ottla doctor", "ottla doctor --strict"),
    )(_doctor)
    app.add_typer(upgrade_app(), name="upgrade")
    app.add_typer(backup_app(), name="backup")
    app.add_typer(mirror_app(), name="mirror")
    app.add_typer(remote_app(), name="remote")
    app.add_typer(node_app(), name="node")
    app.add_typer(quorum_app(), name="quorum")


def _add_topics(app: typer.Typer) -> None:
    app.add_typer(topic_app(), name="topic")
    app.add_typer(group_app(), name="group")
    app.add_typer(queue_app(), name="queue")
    app.add_typer(transaction_app(), name="txn")
    app.add_typer(schema_app(), name="schema")
    app.add_typer(config_app(), name="config")
    app.command(
        "apply",
        description="Make topics, queues, schemas and access match a file.",
        epilog=examples("ottla apply cluster.toml --dry-run", "ottla apply pay.toml --prune pay."),
    )(apply_command)
    app.command(
        "export",
        description="Print the cluster's setup as a file for `ottla apply`.",
        epilog=examples("ottla export", "ottla export --prefix pay. --schemas schemas"),
    )(export_command)


def _add_security(app: typer.Typer) -> None:
    app.add_typer(user_app(), name="user")
    app.add_typer(acl_app(), name="acl")
    app.add_typer(token_app(), name="token")
    app.add_typer(quota_app(), name="quota")
    app.add_typer(secure_app(), name="secure")
    app.add_typer(cert_app(), name="cert")
    app.command(
        "login",
        description="Log in once, for all your commands and programs on this machine.",
        epilog=examples("ottla login a:7080 --use", "ottla login a:7080 --user ci --password-file ci.password -y"),
    )(login_command)
    app.command(
        "logout",
        description="Remove a saved login from this machine.",
        epilog=examples("ottla logout", "ottla logout a:7080"),
    )(logout_command)
    app.command(
        "use",
        description=(
            "Choose or show the current cluster. Your commands and programs act on it, unless they name another."
        ),
        epilog=examples("ottla use a:7080", "ottla use --none"),
    )(use_command)
    app.command(
        "audit",
        description="Show refused requests, failed logins and administrative changes. Those are changes of users, "
        "permissions, quotas, topics and settings.",
        epilog=examples("ottla audit -f", "ottla audit --from @-1h -o json"),
    )(audit_command)


def _add_records(app: typer.Typer) -> None:
    app.add_typer(partition_app(), name="partition")
    app.command(
        "rebalance",
        description="Spread replicas and leaders evenly over nodes and racks.",
        epilog=examples("ottla rebalance --dry-run", "ottla rebalance --watch"),
    )(rebalance_command)
    app.add_typer(log_app(), name="log")
    app.command(
        "produce",
        description="Send each line of standard input as a record. On a terminal, Ctrl-D ends the input.",
        epilog=examples("ottla produce greetings", "echo hello | ottla produce greetings"),
    )(produce_command)
    app.command(
        "consume",
        description="Print the records of topics up to their current end. With -f, also wait for more.",
        epilog=examples("ottla consume greetings -f", "ottla consume greetings --from @-1h -o '%T %k %v'"),
    )(consume_command)
    app.command(
        "get",
        description="Print the newest record of a key, or its history. The topic needs key.index.",
        epilog=examples("ottla get ledger ann", "ottla get ledger ann --history -o json"),
    )(get_command)
    app.command(
        "sql",
        description="Query topics with DuckDB's SQL. DESCRIBE TOPIC shows the columns. This needs the extra `tables`.",
        epilog=examples(
            "ottla sql 'select city, count(*) from orders group by city'", "ottla sql 'from orders' --since -1d -o csv"
        ),
    )(sql_command)
    app.add_typer(streams_app(), name="streams")
    app.add_typer(connect_app(), name="connect")
    app.add_typer(bench_app(), name="bench")
    app.add_typer(generate_app(), name="generate")


def _print_version(requested: bool) -> None:
    if requested:
        print(f"ottla {VERSION}", flush=True)
        reason = compiled.WHY_INTERPRETED
        form = "compiled." if reason is None else f"interpreted: {reason}.\n{compiled.remedy_for(reason)}"
        print(f"The data path is {form}", file=sys.stderr)  # scripts parse standard output
        raise typer.Exit


def _root(
    version: Annotated[
        bool,
        typer.Option("--version", description="Show the version and exit.", callback=_print_version, is_eager=True),
    ] = False,
) -> None:
    pass


def _start(
    data: Annotated[
        str | None, typer.Option(metavar="DIR", description="Directory of the node's data. Default: ./ottla-data")
    ] = None,
    http: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", description="Address of the HTTP port. Default: 127.0.0.1:7080")
    ] = None,
    kafka: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT|off", description="Address of the port for Kafka clients. Default: 127.0.0.1:9092"
        ),
    ] = None,
    join: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT,...",
            description=(
                "All voters of a new cluster, or some nodes of a cluster to join. Default: a new cluster of one node"
            ),
        ),
    ] = None,
    advertise: Annotated[
        str | None,
        typer.Option(metavar="HOST", description="Host name at which clients and other nodes reach this node."),
    ] = None,
    rack: Annotated[
        str | None, typer.Option(description="Rack of this node. Replicas of a partition are spread over racks.")
    ] = None,
    processes: Annotated[
        int | None,
        typer.Option(
            metavar="N", ge=1, description="Number of node processes, to use that many cores. Ports are consecutive."
        ),
    ] = None,
    remote: Annotated[
        str | None,
        typer.Option(
            metavar="URL", description="Keep old records in s3://BUCKET/PREFIX, or in a directory that all nodes share."
        ),
    ] = None,
    secret_file: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", description="File with the cluster's secret. Nodes prove to each other that they know it."
        ),
    ] = None,
    admin_password_file: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", description="Found a new cluster with TLS and logins. The user admin gets this password."
        ),
    ] = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", description="Serve the network without logins or a secret.")
    ] = False,
    tls_cert: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", description="PEM file with a certificate for TLS. Default: one of the cluster's own CA"
        ),
    ] = None,
    tls_key: Annotated[
        str | None, typer.Option(metavar="FILE", description="PEM file with its key, if that is in another file.")
    ] = None,
    tls_ca: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", description="PEM file with the CAs of all nodes' certificates. Default: this machine's"
        ),
    ] = None,
    config: ConfigFile = None,
    pairs: Annotated[
        list[str] | None, typer.Option("--set", metavar="KEY=VALUE", description="Change any setting; may be repeated.")
    ] = None,
    log_level: Annotated[
        str | None,
        typer.Option(
            metavar="LEVEL", description="Lowest level that is logged: debug, info, warning, error or critical."
        ),
    ] = None,
) -> int:
    from .cluster.start import start_node

    flags = {
        "data": data,
        "http": http,
        "kafka": kafka,
        "join": join,
        "advertise": advertise,
        "rack": rack,
        "processes": processes,
        "remote_storage_url": remote,
        "secret_file": secret_file,
        "admin_password_file": admin_password_file,
        "insecure": insecure or None,
        "tls_cert": tls_cert,
        "tls_key": tls_key,
        "tls_ca": tls_ca,
        "log_level": log_level,
    }
    return start_node(flags, pairs or [], config)


def _health(
    servers: Servers = DEFAULT_SERVERS,
    watch: Watch = False,
    exit_when_healthy: Annotated[
        bool, typer.Option("--exit-when-healthy", description="With -w: exit as soon as the cluster is healthy.")
    ] = False,
    timeout: Annotated[
        float | None,
        typer.Option(metavar="DURATION", parser=seconds, description="With -w: timeout, such as 30s or 5m."),
    ] = None,
    output: OutputOption = Output.table,
) -> int:
    from .cluster.health import check

    return check(servers, watch=watch, exit_when_healthy=exit_when_healthy, timeout_s=timeout, output=output)


def _doctor(
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
    strict: Annotated[bool, typer.Option("--strict", description="Also exit with code 1 after a warning.")] = False,
) -> int:
    from .cluster.doctor import show_doctor

    return show_doctor(servers, output, strict=strict)


def _status(servers: Servers = DEFAULT_SERVERS, watch: Watch = False, output: OutputOption = Output.table) -> None:
    from .cluster.status import show_status

    show_status(servers, output, watch)


def _top(
    servers: Servers = DEFAULT_SERVERS,
    interval: Annotated[
        float,
        typer.Option(
            "-i",
            "--interval",
            metavar="DURATION",
            parser=interval,
            description="Refresh interval, such as 5s or 1m.",
        ),
    ] = 2.0,
    iterations: Annotated[
        int | None, typer.Option("-n", "--iterations", ge=1, metavar="N", description="Exit after N updates.")
    ] = None,
    output: OutputOption = Output.table,
) -> None:
    from .cluster.top import top

    top(servers, interval, iterations, output)


# --- Aliases from other tools -----------------------------------------------------------------------------------------
# Names that other tools have for Ottla's commands and options, to suggest the right one for an unknown name.

COMMAND_ALIASES = {
    "show": ("describe", "desc", "info", "get", "view", "inspect", "lag"),
    "ls": ("list",),
    "rm": ("delete", "del", "remove", "drop"),
    "create": ("add", "new", "make"),
    "set": ("alter", "alter-config", "edit", "update", "configure"),
    "unset": ("delete", "remove"),
    "grow": ("add-partitions",),
    "trim": ("purge", "truncate", "trim-prefix", "delete-records"),
    "seek": ("reset", "reset-offsets", "offsets"),
    "forget": ("delete-offsets", "offset-delete"),
    "move": ("reassign", "move-partitions"),
    "elect": ("leader-election", "transfer-leadership", "step-down"),
    "drain": ("maintenance",),
    "decommission": ("remove", "rm"),
    "produce": ("publish", "pub", "producer", "console-producer", "send"),
    "consume": ("subscribe", "sub", "consumer", "console-consumer", "read", "tail"),
    "sql": ("query", "select", "ksql"),
    "start": ("run", "serve", "server", "broker"),
    "group": ("groups", "consumer-group", "consumer-groups"),
    "topic": ("topics", "stream", "streams"),
    "node": ("nodes", "brokers"),
    "config": ("configs", "settings"),
    "partition": ("partitions",),
    "status": ("cluster", "info"),
    "generate": ("completion", "completions"),
    "bench": ("perf", "benchmark"),
}
"""By Ottla's command, the commands of kafka-*.sh, rpk and nats that mean the same."""


OPTIONS = {
    "--servers": ("--bootstrap-server", "--bootstrap-servers", "--broker-list", "--brokers", "--zookeeper"),
    "--from start": ("--from-beginning",),
    "--from": ("--offset",),
    "--replication": ("--replication-factor", "--replicas"),
    "-n": ("--max-messages", "--num", "--count", "--limit"),
    "--follow": ("--tail",),
    "-k": ("--key-separator", "--property"),
    "-o": ("--property", "--format"),
    "--yes": ("--force", "--execute"),
}
"""By Ottla's option, the options of kafka-*.sh, rpk and nats that mean the same."""

_REWORDINGS = (
    (r"\s+", " "),
    (r"Got unexpected extra argument\(s\) \((.*)\)", r"There are too many arguments: \1"),
)


def ours_for(word: str, group: Any) -> str | None:
    """Return the command in a typer ``group`` that corresponds to ``word``, another tool's command name, or None."""
    commands = getattr(group, "commands", {})
    if getattr(group, "name", None) == "config" and word.lower() in COMMAND_ALIASES["show"]:
        return "ls"  # `config show` is about the settings of a node that is not running
    if f"{word}s" in commands:
        return f"{word}s"
    return next((ours for ours, others in COMMAND_ALIASES.items() if ours in commands and word.lower() in others), None)


def our_option_for(option: str, command: Any) -> str | None:
    """Return the option or argument of a typer ``command`` that corresponds to another tool's ``option``, or None."""
    parameters = getattr(command, "params", ())
    for parameter in parameters:  # `consume --topic t` is `consume t`
        if parameter.param_type_name == "argument" and parameter.name.startswith(option.strip("-")):
            return str(option.strip("-").upper())
    known = {name for parameter in parameters for name in parameter.opts}
    return next((ours for ours, others in OPTIONS.items() if ours.split()[0] in known and option in others), None)


def reword_click_message(message: str) -> str:
    """Reword a message of click about wrong arguments."""
    for pattern, replacement in _REWORDINGS:
        message = re.sub(pattern, replacement, message)
    return message
