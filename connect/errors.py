"""The errors with which a sink reports a fault of its destination."""


class DestinationError(Exception):
    """The error that a sink raises for a fault of the destination, such as a missing column or a write block.

    The sink retries until the fault is repaired. No record becomes a dead letter. ``destination_code`` is the
    destination's own error code, which becomes a label of the metric ``ottla_connect_failing``.
    """

    destination_code = ""

    def __init__(self, *args: object, destination_code: str = "") -> None:
        super().__init__(*args)
        self.destination_code = destination_code


class CheckpointConflict(DestinationError):
    """The destination has another checkpoint than a write expects: it was restored, or another task has written.

    The write must store nothing. The task then restarts from the stored checkpoint.
    """

    def __str__(self) -> str:
        what = super().__str__() or "a checkpoint has changed"
        return f"{what}. The destination was dropped or rolled back, or another process has written. The sink restarts"
