"""A node in mode on with the teams a and b, each of which has only the grant of its prefix."""

import io
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import chdir, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw

PASSWORD = "a-long-password"


@contextmanager
def _reading(path: str) -> Iterator[None]:
    """Replace the descriptor of the standard input, which commands read directly."""
    before = os.dup(0)
    with Path(path).open() as file:
        os.dup2(file.fileno(), 0)
    try:
        yield
    finally:
        os.dup2(before, 0)
        os.close(before)


class Shared:
    def __init__(self, running: LocalCluster, directory: Path) -> None:
        self.running, self.directory = running, directory
        self.tokens: dict[str, str] = {}

    def add_user(self, name: str) -> None:
        with self.connect("admin") as client:
            client.admin.add_user(name, PASSWORD)
            self.keep_token(client, name)

    def keep_token(self, client: sync.Client, name: str) -> None:
        self.tokens[name] = client.admin.add_token(name, expires_s=3600)
        (self.directory / f"{name}.token").write_text(self.tokens[name])

    def connect(self, user: str, **options) -> sync.Client:
        return sync.connect(self.running, token=self.tokens[user], **options)

    def kafka(self, user: str) -> Raw:
        raw = Raw(self.running.kafka_servers[0])
        raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
        login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0{user}\0{PASSWORD}".encode())
        assert not raw.ask(login).error_code
        return raw

    def command(self, user: str, words: str) -> tuple[int, str]:
        """Return the exit code and all output. The words may end with ``< FILE``."""
        words, _, source = words.partition(" < ")
        arguments = shlex.split(words)
        at = arguments.index("--") if "--" in arguments else len(arguments)
        arguments[at:at] = ["--servers", self.running.servers[0], "--token-file", f"{user}.token"]
        output = io.TextIOWrapper(io.BytesIO(), write_through=True)
        with chdir(self.directory), redirect_stdout(output), redirect_stderr(output), _reading(source or os.devnull):
            code = run(arguments)
        return code, output.buffer.getvalue().decode()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    directory = tmp_path_factory.mktemp("teams")
    (key := directory / "cluster.key").write_text("0123456789abcdef0123456789abcdef\n")
    key.chmod(0o600)
    small = dict.fromkeys(("offsets_topic_num_partitions", "transaction_state_log_num_partitions", "num_partitions"), 1)
    with cluster(kafka=True, secret_file=str(key), **small) as running:
        found = Shared(running, directory)
        with sync.connect(running) as client:
            for name in ("admin", "a", "b"):
                client.admin.add_user(name, PASSWORD, is_super=name == "admin")
                found.keep_token(client, name)
            client.admin.set_security_mode("on")
        for team in "ab":
            assert found.command("admin", f"acl grant {team} team '{team}.*'")[0] == 0
        yield found


def follow(shared: Shared, user: str, advice: str) -> list[str]:
    """Run the commands in the advice, and return their arguments."""
    grants = re.findall(rf"ottla acl grant {user} (.*)", advice)
    for words in grants:
        assert shared.command("admin", f"acl grant {user} {words}")[0] == 0, words
    return grants
