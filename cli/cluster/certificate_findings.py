"""The findings of `ottla doctor` about the nodes' certificates and secrets."""

from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription

DAY_MS = 86_400_000
SOON_DAYS = 21
"""Certificates of the cluster's own CA are renewed earlier, so one that ends so soon needs attention."""


class CertificateProblem(NamedTuple):
    """A fault, and the remedy. ``is_error`` is whether clients are affected now."""

    is_error: bool
    what: str
    then: str


def certificate_problems(cluster: "ClusterDescription", now_ms: int) -> Iterator[CertificateProblem]:
    """Yield the problems of all nodes that answer."""
    for node in cluster.nodes:
        tls = None if node.details is None else node.details.tls
        if tls is None:
            continue
        name = f"n{node.endpoint.broker_id}"
        for file in tls.exposed_files if tls.needed else ():
            what = f"{name} will not start again, because other users of its machine can read {file}."
            yield CertificateProblem(False, what, f"Hide the file: chmod o-r {quote(file)}")
        if tls.expires_ms is None:
            if tls.problem:
                yield CertificateProblem(tls.needed, f"{name} answers no TLS: {tls.problem}", "See docs/security.md.")
            continue
        days = (tls.expires_ms - now_ms) // DAY_MS
        then = "Replace the files of tls.cert: the node notices it."
        if tls.problem:
            then = f"Its newest certificate was refused: {tls.problem}"
        if days < 0:
            yield CertificateProblem(True, f"The certificate of {name} has expired.", then)
        elif days < SOON_DAYS:
            yield CertificateProblem(False, f"The certificate of {name} expires in {days} days.", then)
        elif tls.problem:
            yield CertificateProblem(False, f"{name} goes on with an old certificate.", then)
