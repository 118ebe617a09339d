"""`ottla topic trim`: deletes a topic's records before an offset or a time, as Kafka's DeleteRecords does."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.cluster.grants import Need
from ottla.common.command_errors import SERVERS_OPTION, UsageProblem
from ottla.common.kafka_streams import is_trimmed_by_reader
from ottla.common.messages import counted, eprint
from ottla.protocol.message import INTERNAL_TOPICS

from ..options import confirm
from ..output import Output, show_rows
from ..records.positions import TimestampPosition, parse_position
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client

COLUMNS = ("partition", "start", "new_start", "records")

NAMED_MAX = 3


class TrimPlan(NamedTuple):
    """A planned deletion of records. ``starts`` maps each partition to its current and its new log start offset."""

    topic: str
    starts: dict[int, tuple[int, int]]

    @property
    def records(self) -> int:
        """The number of offsets to delete. A compacted topic may have fewer records than offsets."""
        return sum(after - before for before, after in self.starts.values())

    def show(self, output: Output) -> None:
        rows = [
            {"partition": number, "start": before, "new_start": after, "records": after - before}
            for number, (before, after) in sorted(self.starts.items())
        ]
        show_rows(rows, COLUMNS, output)


def plan_trim(servers: str, topic: str, to: str, partitions: Sequence[int]) -> TrimPlan:
    """Find out which records would be deleted, without deleting them. Raises UsageProblem."""
    position = parse_position(to, "--to")
    if position == "earliest":
        raise UsageProblem("--to start would delete nothing", hint="Use --to end, --to OFFSET or --to @TIME.")

    async def fetch_plan(client: "Client") -> TrimPlan:
        async with client.consumer(topic, partitions=tuple(partitions) or None) as consumer:
            starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
            if isinstance(position, TimestampPosition):
                found = await consumer.offsets_for_times(dict.fromkeys(starts, position.timestamp_ms))
                targets = {number: ends[number] if at is None else at for number, at in found.items()}
            elif isinstance(position, int):
                _warn_of_ends(topic, position, ends)
                targets = {number: min(position, end) for number, end in ends.items()}
            else:
                targets = ends
        return TrimPlan(topic, {number: (start, max(start, targets[number])) for number, start in starts.items()})

    return with_client(servers, fetch_plan, is_removal=True, needs=[Need("delete", "topic", topic)])


def _warn_of_ends(topic: str, offset: int, ends: Mapping[int, int]) -> None:
    """Warn of the partitions that end below the offset. A mistyped offset would delete all their records."""
    shorter = [f"{topic}-{number} ends at {end}" for number, end in sorted(ends.items()) if end < offset]
    if shorter:
        more = f", and {len(shorter) - NAMED_MAX} more" if len(shorter) > NAMED_MAX else ""
        eprint(f"Offset {offset} is above the end, so no record stays there: {', '.join(shorter[:NAMED_MAX])}{more}.")


def confirm_and_trim(servers: str, plan: TrimPlan, *, yes: bool, for_good: bool) -> None:
    """Delete the planned records after a question that says what is lost, and say how to undo that."""
    from ottla.client.administration.losses import default_trash_ms, describe_loss, trash_ms, way_back

    name = plan.topic

    async def preview(client: "Client") -> tuple[list[str], str]:
        from ottla.client.administration.owners import with_evidence

        ranges = {(name, number): range(*offsets) for number, offsets in plan.starts.items()}
        counts = [] if yes else await describe_loss(client.cluster, ranges)
        if for_good:
            return (
                counts,
                "The records are deleted for good, also in a remote store, and so are those of earlier trims.",
            )
        is_routine = name in INTERNAL_TOPICS or is_trimmed_by_reader(name, await with_evidence(client.cluster, name))
        default_ms = 0 if is_routine else await default_trash_ms(client.cluster)
        kept_ms = trash_ms(default_ms, (await client.cluster.topic(name)).configs)
        return counts, way_back(kept_ms, name, is_trimmed=True, option=SERVERS_OPTION.get())

    if not yes:
        trim(servers, plan, dry_run=True, for_good=for_good)
    counts, undo = with_client(servers, preview, is_removal=True)
    confirm(f"Delete {counted(plan.records, 'record')} of {name}?", yes, [*counts, undo])
    trim(servers, plan, for_good=for_good)
    eprint(f"Trimmed {name}. {undo}")


def trim(servers: str, plan: TrimPlan, *, dry_run: bool = False, for_good: bool = False) -> None:
    """Delete the planned records, or with ``dry_run`` only have the leaders validate the deletion."""
    targets: dict[int, int | None] = {
        number: after for number, (before, after) in plan.starts.items() if after > before or for_good
    }
    if targets:
        with_client(
            servers,
            lambda client: client.admin.delete_records(plan.topic, targets, validate_only=dry_run, for_good=for_good),
        )
