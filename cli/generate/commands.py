"""Declares the subcommands of `ottla generate` and their options."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..help import command_group
from ..options import COMPLETE_VARIABLE, examples


class Shell(StrEnum):
    """The shells that can complete commands."""

    bash = "bash"
    zsh = "zsh"
    fish = "fish"


Nodes = Annotated[
    str,
    typer.Option(metavar="NAME,...", description="The nodes of the cluster: up to 7 names, or their number."),
]


def generate_app() -> typer.Typer:
    """Build the command group `ottla generate`."""
    app = command_group(
        "Print files for other programs.",
        examples("ottla generate systemd --nodes a,b,c", "ottla generate completion bash"),
    )
    app.command(
        "completion",
        description="Print a shell completion script for commands, options and their values. "
        "For bash and zsh, add to ~/.bashrc or ~/.zshrc: source <(ottla generate completion bash). "
        "For fish, write it to ~/.config/fish/completions/ottla.fish.",
        epilog=examples("ottla generate completion bash", "ottla generate completion fish"),
    )(_completion)
    app.command(
        "systemd",
        description="Print the settings of nodes on these machines, and a systemd unit that runs them.",
        epilog=examples("ottla generate systemd --nodes a,b,c", "ottla generate systemd --nodes a,b,c --to deploy"),
    )(_systemd)
    app.command(
        "compose",
        description="Print a Docker Compose file that runs a cluster on one machine.",
        epilog=examples("ottla generate compose", "ottla generate compose --nodes 5"),
    )(_compose)
    app.command(
        "k8s",
        description="Print a Kubernetes manifest that runs a cluster.",
        epilog=examples("ottla generate k8s", "ottla generate k8s --image registry.example/ottla:1"),
    )(_k8s)
    app.command(
        "prometheus",
        description="Print a Prometheus scrape configuration and alerting rules for a cluster.",
        epilog=examples("ottla generate prometheus --nodes a,b,c", "ottla generate prometheus --nodes a --to DIR"),
    )(_prometheus)
    app.command(
        "grafana",
        description="Print a Grafana dashboard. It uses the metrics in Prometheus.",
        epilog=examples("ottla generate grafana"),
    )(_grafana)
    return app


def _completion(
    shell: Annotated[
        Shell, typer.Argument(metavar="bash|zsh|fish", description="The shell that will read the script.")
    ],
) -> None:
    from typer.completion import get_completion_script  # type: ignore[attr-defined]

    if shell is Shell.zsh:  # the script needs compdef, which not every ~/.zshrc loads
        print("(( $+functions[compdef] )) || { autoload -Uz compinit && compinit -i }")
    print(get_completion_script(prog_name="ottla", complete_var=COMPLETE_VARIABLE, shell=shell.value))


def _systemd(
    nodes: Annotated[
        str,
        typer.Option(metavar="NAME,...", description="The machines, with the names by which they reach each other."),
    ],
    join: Annotated[
        str | None,
        typer.Option(
            metavar="NAME,...", description="Machines of a running cluster that these nodes join. Default: a new one"
        ),
    ] = None,
    to: Annotated[
        Path | None,
        typer.Option(metavar="DIR", description="Write the files there instead, into a directory for each machine."),
    ] = None,
) -> None:
    from .nodes import node_names
    from .systemd import print_files, settings_of, write_files

    settings = settings_of(node_names(nodes), join)
    if to is None:
        print_files(settings)
    else:
        write_files(settings, to)


def _compose(nodes: Nodes = "3") -> None:
    from .compose import compose_file
    from .nodes import node_names

    print(compose_file(node_names(nodes)), end="")


def _k8s(
    nodes: Annotated[
        str,
        typer.Option(
            metavar="N", description="Number of nodes. Of a list of names only the length counts: pods have others."
        ),
    ] = "3",
    image: Annotated[
        str | None,
        typer.Option(description="The image in your registry. The file of `ottla generate compose` builds one."),
    ] = None,
) -> None:
    from .kubernetes import manifest
    from .nodes import node_names

    print(manifest(len(node_names(nodes)), image), end="")


def _prometheus(
    nodes: Nodes,
    to: Annotated[
        Path | None, typer.Option(metavar="DIR", description="Write the files into this directory instead.")
    ] = None,
    processes: Annotated[
        int,
        typer.Option(
            metavar="N", ge=1, le=64, description="Number of nodes on each machine, as in `ottla start --processes`."
        ),
    ] = 1,
    ca: Annotated[
        str | None, typer.Option(metavar="FILE", description="For a secured cluster: its CA's certificate.")
    ] = None,
    token_file: Annotated[
        str | None, typer.Option(metavar="FILE", description="For a secured cluster: the token that Prometheus sends.")
    ] = None,
) -> None:
    from .monitoring import ScrapeLogin, print_files, write_files
    from .nodes import node_names

    if bool(ca) != bool(token_file):
        raise UsageProblem("--ca and --token-file belong together.", hint="Give both, as Prometheus finds them.")
    login = ScrapeLogin(ca, token_file) if ca and token_file else None
    names = node_names(nodes)
    if to is None:
        print_files(names, processes, login)
    else:
        write_files(names, to, processes, login)


def _grafana() -> None:
    from .monitoring import dashboard

    print(dashboard())
