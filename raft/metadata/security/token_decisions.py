"""Decisions about tokens. Messages are results and so part of the replicated state."""

from ..decision import Decision, DecisionContext, refuse
from ..results import Done
from .commands import AddToken, RemoveTokens
from .events import TokensChanged
from .state import Token

TOKENS_MAX = 10_000


def add_token(context: DecisionContext, body: AddToken, now_ms: int) -> Decision:
    """Add a token. ``now_ms`` is the proposer's time, so that all nodes find the same tokens expired."""
    security = context.image.security
    if body.user not in security.users:
        return refuse("RESOURCE_NOT_FOUND", f"there is no user {body.user}")
    if body.expires_at_ms <= now_ms:
        return refuse("INVALID_REQUEST", "the token would have expired already")
    expired = sorted(digest for digest, token in security.tokens.items() if token.expires_at_ms <= now_ms)
    if body.digest not in security.tokens and len(security.tokens) - len(expired) >= TOKENS_MAX:
        return refuse("POLICY_VIOLATION", f"there already are {TOKENS_MAX} tokens, and more are not allowed")
    added = {body.digest: Token(body.user, body.expires_at_ms)}
    return Decision([TokensChanged({**dict.fromkeys(expired), **added})], Done())


def remove_tokens(context: DecisionContext, body: RemoveTokens) -> Decision:
    """Remove tokens. Unknown ones are no error."""
    known = [digest for digest in body.digests if digest in context.image.security.tokens]
    return Decision([TokensChanged(dict.fromkeys(known))] if known else [], Done())
