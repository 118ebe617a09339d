"""The `ottla` command line: builds the tree of commands, and rewords Click's usage errors.

A command's declaration is imported only if it is named or listed, and the code behind it only when it runs.
"""

import os
import re
import sys
from collections.abc import Callable, Sequence
from typing import Annotated, Any, NamedTuple

import typer

from ottla.client.version import VERSION
from ottla.common import compiled

from .help import use_own_classes
from .logins import add_login_options
from .options import (
    COMPLETE_VARIABLE,
    DEFAULT_SERVERS,
    ConfigFile,
    OutputOption,
    Servers,
    Watch,
    examples,
    interval,
    seconds,
)
from .output import Output
lazy from .backup.commands import backup_app
lazy from .cluster.dev_commands import dev_app
lazy from .cluster.upgrade_commands import upgrade_app
lazy from .connect.commands import connect_app
lazy from .generate.commands import generate_app
lazy from .manage.config_commands import config_app
lazy from .manage.group_commands import group_app
lazy from .manage.log_commands import log_app
lazy from .manage.node_commands import node_app
lazy from .manage.partition_commands import partition_app, rebalance_command
lazy from .manage.queue_commands import queue_app
lazy from .manage.quorum_commands import quorum_app
lazy from .manage.topic_commands import topic_app
lazy from .manage.transaction_commands import transaction_app
lazy from .manifest.commands import apply_command, export_command
lazy from .mirror.commands import mirror_app
lazy from .records.commands import bench_app, consume_command, get_command, produce_command
lazy from .remote.commands import remote_app
lazy from .schemas.commands import schema_app
lazy from .security.commands import (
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
lazy from .sql.commands import sql_command
lazy from .streams.commands import streams_app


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
    for name in [word for word in arguments[:1] if word in COMMANDS] or COMMANDS:
        declared = COMMANDS[name]()
        if isinstance(declared, _Command):
            app.command(name, description=declared.description, epilog=declared.epilog)(declared.run)
        else:
            app.add_typer(declared, name=name)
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


class _Command(NamedTuple):
    """A command without subcommands."""

    run: Callable[..., Any]
    description: str
    epilog: str


COMMANDS: dict[str, Callable[[], typer.Typer | _Command]] = {
    "start": lambda: _Command(
        _start,
        "Run one node until SIGTERM or Ctrl-C.",
        examples("ottla start", "ottla start --data node1 --set num.partitions=12"),
    ),
    "dev": lambda: dev_app(),
    "health": lambda: _Command(
        _health,
        "Check that all nodes are settled and all partitions serve. The exit code is 0 if so.",
        examples("ottla health", "ottla health -w --exit-when-healthy --timeout 30"),
    ),
    "status": lambda: _Command(
        _status,
        "Show nodes, quorum, disk space and unhealthy partitions.",
        examples("ottla status", "ottla status -o json"),
    ),
    "top": lambda: _Command(
        _top,
        "Show the load of nodes, topics and groups until Ctrl-C.",
        examples("ottla top", "ottla top -n 1 -o json"),
    ),
    "doctor": lambda: _Command(
        _doctor,
        "Report problems of the cluster, and how to solve them. The exit code is 1 if one is an error.",
        examples("ottla doctor", "ottla doctor --strict"),
    ),
    "upgrade": lambda: upgrade_app(),
    "backup": lambda: backup_app(),
    "mirror": lambda: mirror_app(),
    "remote": lambda: remote_app(),
    "node": lambda: node_app(),
    "quorum": lambda: quorum_app(),
    "topic": lambda: topic_app(),
    "group": lambda: group_app(),
    "queue": lambda: queue_app(),
    "txn": lambda: transaction_app(),
    "schema": lambda: schema_app(),
    "config": lambda: config_app(),
    "apply": lambda: _Command(
        apply_command,
        "Make topics, queues, schemas and access match a file.",
        examples("ottla apply cluster.toml --dry-run", "ottla apply pay.toml --prune pay."),
    ),
    "export": lambda: _Command(
        export_command,
        "Print the cluster's setup as a file for `ottla apply`.",
        examples("ottla export", "ottla export --prefix pay. --schemas schemas"),
    ),
    "user": lambda: user_app(),
    "acl": lambda: acl_app(),
    "token": lambda: token_app(),
    "quota": lambda: quota_app(),
    "secure": lambda: secure_app(),
    "cert": lambda: cert_app(),
    "login": lambda: _Command(
        login_command,
        "Log in once, for all your commands and programs on this machine.",
        examples("ottla login a:7080 --use", "ottla login a:7080 --user ci --password-file ci.password -y"),
    ),
    "logout": lambda: _Command(
        logout_command,
        "Remove a saved login from this machine.",
        examples("ottla logout", "ottla logout a:7080"),
    ),
    "use": lambda: _Command(
        use_command,
        "Choose or show the current cluster. Your commands and programs act on it, unless they name another.",
        examples("ottla use a:7080", "ottla use --none"),
    ),
    "audit": lambda: _Command(
        audit_command,
        "Show refused requests, failed logins and administrative changes. Those are changes of users, "
        "permissions, quotas, topics and settings.",
        examples("ottla audit -f", "ottla audit --from @-1h -o json"),
    ),
    "partition": lambda: partition_app(),
    "rebalance": lambda: _Command(
        rebalance_command,
        "Spread replicas and leaders evenly over nodes and racks.",
        examples("ottla rebalance --dry-run", "ottla rebalance --watch"),
    ),
    "log": lambda: log_app(),
    "produce": lambda: _Command(
        produce_command,
        "Send each line of standard input as a record. On a terminal, Ctrl-D ends the input.",
        examples("ottla produce greetings", "echo hello | ottla produce greetings"),
    ),
    "consume": lambda: _Command(
        consume_command,
        "Print the records of topics up to their current end. With -f, also wait for more.",
        examples("ottla consume greetings -f", "ottla consume greetings --from @-1h -o '%T %k %v'"),
    ),
    "get": lambda: _Command(
        get_command,
        "Print the newest record of a key, or its history. The topic needs key.index.",
        examples("ottla get ledger ann", "ottla get ledger ann --history -o json"),
    ),
    "sql": lambda: _Command(
        sql_command,
        "Query topics with DuckDB's SQL. DESCRIBE TOPIC shows the columns. This needs the extra `tables`.",
        examples(
            "ottla sql 'select city, count(*) from orders group by city'", "ottla sql 'from orders' --since -1d -o csv"
        ),
    ),
    "streams": lambda: streams_app(),
    "connect": lambda: connect_app(),
    "bench": lambda: bench_app(),
    "generate": lambda: generate_app(),
}
"""The function that declares each command. Its call imports the command's module."""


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
