"""`ottla connect run` and `try`."""

from pathlib import Path

from ottla.connect.configuration import read_file
from ottla.connect.preview import preview
from ottla.connect.run import run as run_connectors
from ottla.connect.secrets import log_to_stderr

from ..output import talk, visible
from ..sdk import advised, run_async


def run(file: str, servers: str, metrics: str | None = None) -> None:
    """Run the connectors of a file until a signal."""
    connectors = read_file(Path(file))
    log_to_stderr()
    with advised(servers):
        run_async(run_connectors(connectors, servers, metrics))


def show_first(file: str, servers: str, count: int) -> None:
    """Print the first records of each connector."""
    for connector in read_file(Path(file)):
        talk(f"[{connector.name}]")
        with advised(servers):
            lines = run_async(preview(connector, servers, count))
        for line in lines:
            print(visible(line))
