"""Requests that change and list quotas, which each node applies by itself."""

from typing import Annotated

import msgspec

from ..admin import ChangeId
from ..error_codes import ErrorCode
from ..message import Message, Name
from .users import AT_ONCE

ANY = ""
"""The name that stands for each user, client id or address without a quota of its own."""
QuotaEntityField = Annotated[tuple[tuple[Name, Name], ...], msgspec.Meta(max_length=3)]
"""Those for whom a quota counts: pairs of ``user``, ``client-id`` or ``ip`` and a name."""


class QuotaChange(Message):
    """A change to the quotas of one entity, by Kafka's names. None removes a quota."""

    entity: QuotaEntityField
    limits: Annotated[dict[Name, float | None], msgspec.Meta(max_length=8)]


class AlterQuotasRequest(Message, tag="alter_quotas"):
    """Change quotas. Each entity succeeds or fails by itself."""

    changes: Annotated[tuple[QuotaChange, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""
    validate_only: bool = False


class QuotaFailure(Message):
    """An entity whose quotas were not changed, by its place in the request, and the reason."""

    number: int
    error: ErrorCode
    message: str


class QuotasAltered(Message, tag="alter_quotas"):
    """Response to AlterQuotasRequest. A later request that names ``metadata_index`` sees the changes."""

    metadata_index: int
    failed: tuple[QuotaFailure, ...] = ()


class ListQuotasRequest(Message, tag="list_quotas"):
    """Ask for all quotas."""


class QuotaDescription(msgspec.Struct, array_like=True, frozen=True):
    """The quotas of one entity."""

    entity: tuple[tuple[str, str], ...]
    limits: dict[str, float]


class ListQuotasResponse(Message, tag="list_quotas"):
    """All quotas, sorted by entity."""

    quotas: tuple[QuotaDescription, ...]
