"""Positions of ``postgres-source`` that lack the names of their slot and publication."""

from collections.abc import Mapping
from typing import Any

from .publication import mark_publication
from .stream import CatalogSnapshot, SourceContext


def lacks_names(position: Mapping[str, Any] | None) -> bool:
    """Whether there is a position, and it names neither its slot nor its publication."""
    return position is not None and "slot" not in position


async def with_own_publication(context: SourceContext, snapshot: CatalogSnapshot) -> CatalogSnapshot:
    """Take the publication of such a position as the source's own, although it lacks the comment that says so."""
    if snapshot.publication.comment is not None:
        return snapshot
    has_generated = context.session.version >= 180_000
    return await context.read_catalog(snapshot.publication._replace(is_ours=True, has_generated=has_generated))


async def adopt_publication(context: SourceContext, snapshot: CatalogSnapshot, name: str, comment: str) -> None:
    """Give the publication that comment."""
    if snapshot.publication.is_ours and snapshot.publication.exists:
        await mark_publication(context.session, name, comment, creates=False)
