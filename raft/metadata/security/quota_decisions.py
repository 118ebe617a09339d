"""Decisions about quotas. Messages are results and so part of the replicated state."""

from ..decision import Decision, DecisionContext
from ..results import QuotaRefusal, QuotasAltered
from .commands import AlterQuotas
from .events import QuotasChanged
from .quotas import QUOTAS_MAX, QuotaEntity, why_illegal


def alter_quotas(context: DecisionContext, body: AlterQuotas) -> Decision:
    """Decide the change to each entity by itself."""
    quotas = dict(context.image.quotas)
    changed: dict[QuotaEntity, dict[str, float]] = {}
    failed: list[QuotaRefusal] = []
    for number, change in enumerate(body.changes):
        if (why := why_illegal(change)) is not None:
            failed.append(QuotaRefusal(number, "INVALID_REQUEST", why))
            continue
        before = quotas.get(change.entity, {})
        merged = {**before, **change.limits}
        limits = {name: limit for name, limit in merged.items() if limit is not None}
        if limits and not before and len(quotas) >= QUOTAS_MAX:
            why = f"there already are quotas for {QUOTAS_MAX} entities, and more are not allowed"
            failed.append(QuotaRefusal(number, "POLICY_VIOLATION", why))
        elif limits != before:
            changed[change.entity] = quotas[change.entity] = limits
            if not limits:
                del quotas[change.entity]
    events = [QuotasChanged(tuple(sorted(changed.items(), key=lambda each: each[0])))] if changed else []
    return Decision(events, QuotasAltered(tuple(failed)))
