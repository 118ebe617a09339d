"""The tables of clients, groups and busy partitions, as `ottla top` and `ottla topic show` print them."""

from collections.abc import Awaitable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from ottla.client.errors import OttlaError
from ottla.common.messages import show_bytes

from ..progress import lag_text, state_text

if TYPE_CHECKING:
    from ottla.protocol.progress import Progress

Row = Mapping[str, Any]
SUMS = {"hidden": "(clients of other users)", "unlisted": "(clients beyond the limit)"}
NAME_MAX = 40


async def unless_unknown[T](what: str, work: Awaitable[T], unknown: list[str]) -> T | None:
    """Return the result of ``work``. If it fails, add a sentence about ``what`` to ``unknown``, and return None."""
    try:
        return await work
    except OttlaError as error:
        unknown.append(f"The {what} are unknown: {str(error.args[0]).rstrip('.')}.")
        return None


def missing_nodes(unanswered: Iterable[int]) -> list[str]:
    """Return the sentence about nodes whose traffic is missing, if there are any."""
    nodes = ", ".join(f"n{node}" for node in sorted(unanswered))
    return [f"The traffic of {nodes} is unknown, so clients and partitions may be missing."] if nodes else []


def speed_cell(rate: float | None, prefix: str = "") -> str:
    """Format bytes per second."""
    return "-" if rate is None else f"{prefix}{show_bytes(rate)}/s"


def rate_cell(rate: float | None, prefix: str = "") -> str:
    """Format records per second. A low rate has a decimal, so that it does not look idle."""
    return "-" if rate is None else f"{prefix}{rate:.1f}" if 0 < rate < 10 else f"{prefix}{rate:,.0f}"


def client_name(row: Row) -> str:
    """Return the client id of a producer or reader, or else its software, cut to NAME_MAX characters."""
    name: str = SUMS.get(row["sum_of"]) or row["client"] or row["software"] or "-"
    return name if len(name) <= NAME_MAX else name[: NAME_MAX - 3] + "..."


def client_cells(row: Row, *, is_partial: bool) -> dict[str, Any]:
    """Return the cells of a producer or reader. With ``is_partial``, its figures are lower bounds."""
    prefix = "at least " * is_partial
    return {
        "client": client_name(row),
        "user": None if row["user"] in ("", "ANONYMOUS") else row["user"],
        "host": row["host"] or None,
        "port": row["port"] or None,
        "records/s": rate_cell(row["records_per_s"], prefix),
        "bytes/s": speed_cell(row["bytes_per_s"], prefix),
        "total": prefix + show_bytes(row["bytes"]),
    }


def group_cells(progress: "Progress") -> dict[str, str]:
    """Return the cells with a group's progress."""
    return {"lag": lag_text(progress), "reads/s": rate_cell(progress.read_per_s), "progress": state_text(progress)}


def partition_cells(row: Row) -> dict[str, str]:
    """Return the cells with the rates of a partition."""
    if row["bytes_in_per_s"] is None:
        return dict.fromkeys(("records/s", "in", "out"), "unknown")
    return {
        "records/s": rate_cell(row["records_in_per_s"]),
        "in": speed_cell(row["bytes_in_per_s"]),
        "out": speed_cell(row["bytes_out_per_s"]),
    }
