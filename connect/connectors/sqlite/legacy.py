"""Positions of ``sqlite-source`` without anchors: a bare rowid, or ``{"value", "seen"}``."""

from collections.abc import Callable
from typing import Any


def with_anchors(position: Any, anchors_up_to: Callable[[Any], list[Any]], has_reached: Callable[[int], bool]) -> Any:
    """Give an old position its anchors from the table as it is. Returns any other position unchanged.

    A table that has not reached the rowid was replaced. Its position gets no anchors, so that it is read again.
    """
    if isinstance(position, int):
        return {"rowid": position, "anchors": anchors_up_to(position) if has_reached(position) else [], "count": None}
    if position and "anchors" not in position:
        return {**position, "anchors": anchors_up_to(position["value"])}
    return position
