"""Passes each command about users, ACLs and tokens to its decision."""

from ..decision import Decision, DecisionContext
from .acl_decisions import create_acls, delete_acls
from .commands import (
    AddToken,
    AlterQuotas,
    AlterUsers,
    CreateAcls,
    DeleteAcls,
    RemoveTokens,
    RemoveUser,
    SecurityCommand,
    SetMode,
)
from .mode_decisions import set_mode
from .quota_decisions import alter_quotas
from .token_decisions import add_token, remove_tokens
from .user_decisions import alter_users, remove_user


def decide_security(context: DecisionContext, body: SecurityCommand, now_ms: int) -> Decision:
    """Return the decision. ``now_ms`` is the time at which the command was proposed."""
    match body:
        case AlterUsers():
            return alter_users(context, body)
        case RemoveUser():
            return remove_user(context, body)
        case CreateAcls():
            return create_acls(context, body)
        case DeleteAcls():
            return delete_acls(context, body)
        case AddToken():
            return add_token(context, body, now_ms)
        case RemoveTokens():
            return remove_tokens(context, body)
        case SetMode():
            return set_mode(context, body)
        case AlterQuotas():
            return alter_quotas(context, body)
