"""Lists what this node would refuse in mode ``on``."""

from typing import Any

from ottla.protocol.security.trial import ListRefusalsResponse, Refusal
from ottla.raft.metadata.security.acl_decisions import CLUSTER

from ...security.authorizer import Authorizer
from ...security.trial import LOG_IN, MissingPermission, Trial, TrialClient


def list_refusals(trial: Trial, authorizer: Authorizer) -> ListRefusalsResponse:
    """Return the refusals for which the client still lacks the permission."""
    found = (
        Refusal(*source, *lack, *times)
        for source, lack, times in trial
        if not _is_allowed(authorizer, source, lack, trial.roles_of(source))
    )
    return ListRefusalsResponse(tuple(sorted(found)), trial.left_out)


def _is_allowed(authorizer: Authorizer, source: TrialClient, lack: MissingPermission, roles: frozenset[str]) -> bool:
    operation: Any = lack.operation
    resource_type: Any = lack.resource_type
    if operation == LOG_IN:
        return False
    if authorizer.decide(source.principal, source.host, operation, resource_type, lack.name, roles).allowed:
        return True
    return (
        operation == "create"
        and authorizer.decide(source.principal, source.host, operation, "cluster", CLUSTER, roles).allowed
    )
