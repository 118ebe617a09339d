"""The interfaces through which a node uses disk, clock, randomness, network and threads. Tests replace them."""

from collections.abc import Callable
from dataclasses import dataclass

from ottla.log.environment.chance import RandomSource
from ottla.log.environment.clock import Clock
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.environment.storage import Storage
from ottla.raft.peers.session import PeerSession, PeerTls

from ..tls.certificates import Certificates
from .budgets import Budgets


@dataclass(frozen=True, slots=True)
class Environment:
    """One node's disk, clock, random source, HTTP session and thread pools."""

    storage: Storage
    clock: Clock
    chance: RandomSource
    session: PeerSession
    run_for_raft: RunBlocking  # one call at a time: only for the Raft log
    run_for_logs: RunBlocking
    run_for_schemas: RunBlocking
    budgets: Budgets
    set_log_level: Callable[[str], None] = lambda level: None  # sets it for the whole process
    certificates: Certificates | None = None  # None: this node cannot use TLS
    peer_tls: PeerTls | None = None
