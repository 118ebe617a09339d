"""Shows the progress of groups, queues, Streams applications and connectors in the output of commands."""

import time
from typing import TYPE_CHECKING, Any

from ottla.common.figures import UNKNOWN
from ottla.common.messages import show_duration, visible

from .output import figure_cell, time_cell

if TYPE_CHECKING:
    from ottla.protocol.progress import Progress


def now_ms() -> int:
    """Return this machine's time."""
    return int(time.time() * 1000)


def lag_text(progress: "Progress | None") -> str:
    """Return a lag, which says so unless it is exact. A group that reads no partition has none."""
    return "0" if progress is None else str(figure_cell(progress.lag_figure))


def lag_fields(progress: "Progress | None") -> dict[str, Any]:
    """Return the JSON fields of a lag. It is null if a part of it is unknown; ``progress`` has the known part."""
    return (UNKNOWN if progress is None else progress.whole_lag).fields("lag")


def age_cell(progress: "Progress | None") -> str | None:
    """Return the age of the oldest unread record for a table, or None if there is no such record."""
    if progress is None or progress.behind_s == 0:
        return None
    return "unknown" if progress.behind_s is None else show_duration(progress.behind_s)


def state_text(progress: "Progress") -> str:
    """Return a phrase such as ``3 days behind, stuck on partition 4 since 2027-01-02 02:10``."""
    from ottla.client.administration.progress_texts import summary

    return summary(progress) + ("" if progress.since_ms is None else f" since {time_cell(progress.since_ms)}")


def print_progress(progress: "Progress | None") -> None:
    """Print the state of a reader that has unread records, and its warnings."""
    from ottla.client.administration.progress_texts import warnings_of

    if progress is None:
        return
    if progress.status not in ("caught-up", "unknown"):
        text = state_text(progress)
        print(visible(f"{text[0].upper()}{text[1:]}."))
    for warning in warnings_of(progress, now_ms()):
        print(f"Warning: {warning}")


def progress_json(progress: "Progress | None") -> dict[str, Any] | None:
    """Return the document of a progress record."""
    from ottla.client.administration.progress_texts import json_of

    return json_of(progress, now_ms())
