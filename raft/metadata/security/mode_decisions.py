"""Decides about the mode. Messages are results and so part of the replicated state."""

from ..decision import Decision, DecisionContext, refuse
from ..results import Done
from .commands import SetMode
from .events import ModeChanged


def set_mode(context: DecisionContext, body: SetMode) -> Decision:
    """Set the mode. Mode ``on`` needs a super user, since otherwise nobody could manage the cluster."""
    security = context.image.security
    if body.mode in ("on", "on-tls") and not any(user.is_super for user in security.users.values()):
        return refuse("INVALID_REQUEST", "there is no super user, who could manage the cluster in mode on")
    return Decision([] if body.mode == security.mode else [ModeChanged(body.mode)], Done())
