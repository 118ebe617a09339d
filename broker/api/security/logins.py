"""Changes the cluster's tokens through the quorum, and lists them."""

from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.security.logins import (
    AddTokenRequest,
    ListTokensResponse,
    RemoveTokensRequest,
    TokenDescription,
)
from ottla.raft.metadata.security.commands import AddToken, RemoveTokens
from ottla.raft.metadata.security.state import Security

from ..quorum_door import ControllerClient


async def add_token(door: ControllerClient, request: AddTokenRequest) -> ConfigsAltered:
    """Add a token. Raises Refused: RESOURCE_NOT_FOUND, INVALID_REQUEST, POLICY_VIOLATION ..."""
    _, index = await door.decide(AddToken(request.digest, request.user, request.expires_at_ms), request.change_id)
    return ConfigsAltered(index)


async def remove_tokens(door: ControllerClient, request: RemoveTokensRequest) -> ConfigsAltered:
    """Remove tokens. Raises Refused if the quorum cannot decide."""
    _, index = await door.decide(RemoveTokens(request.digests), request.change_id)
    return ConfigsAltered(index)


def list_tokens(security: Security) -> ListTokensResponse:
    """Return all tokens, also expired ones that were not removed yet."""
    found = (TokenDescription(token.user, token.expires_at_ms, digest) for digest, token in security.tokens.items())
    return ListTokensResponse(tuple(sorted(found)))
