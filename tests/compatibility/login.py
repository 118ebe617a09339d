"""Turns a cluster into one that checks permissions, and logs in all clients that the tests use."""

import os
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla.client import sync
from tests.broker.kafka.node import logins
from tests.processes.harness import Cluster

USER, PASSWORD = "admin", "correct horse"
SECURED = "TESTS_COMPATIBILITY_SECURED" in os.environ
"""True if the clusters check permissions, so that every client logs in."""


def secret_in(directory: Path) -> Path:
    """Write the cluster's secret into a file, and return its path."""
    file = directory / "cluster.key"
    file.touch(0o600)
    file.write_text("0123456789abcdef0123456789abcdef\n")
    return file


@contextmanager
def logged_out() -> Iterator[None]:
    """Let our SDK and raw connections in this process log in nowhere meanwhile, because the cluster has no users."""
    before = logins.copy()
    logins.clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("OTTLA_USER", raising=False)
        patch.delenv("OTTLA_PASSWORD_FILE", raising=False)
        try:
            yield
        finally:
            logins.extend(before)


@contextmanager
def logged_in(cluster: Cluster, directory: Path) -> Iterator[dict[str, str]]:
    """Yield the login for other clients. Our SDK and raw connections in this process log in by themselves meanwhile."""
    with logged_out(), sync.connect(cluster.servers) as client:
        client.admin.add_user(USER, PASSWORD, is_super=True)
        client.admin.set_security_mode("on")
    with urllib.request.urlopen(f"http://{cluster.servers[0]}/v1/ca") as response:
        ca = directory / "ca.pem"
        ca.write_bytes(response.read())
    password = directory / "password"
    password.write_text(PASSWORD)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(os.environ, "OTTLA_USER", USER)
        patch.setitem(os.environ, "OTTLA_PASSWORD_FILE", str(password))
        logins.append(f"\0{USER}\0{PASSWORD}".encode())
        try:
            yield {"user": USER, "password": PASSWORD, "ca": str(ca)}
        finally:
            logins.pop()
