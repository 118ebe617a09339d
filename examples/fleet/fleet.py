"""Counts the readings of each device per minute, and reports devices that have fallen silent."""

from collections.abc import Iterator
from dataclasses import dataclass

from ottla.streams import App, Count, Mean, Record, Store, tumbling

SILENCE = "30s"


@dataclass
class Reading:
    """A message of a device. ``at`` is the time of its own clock, in milliseconds since 1970."""

    at: int
    celsius: float


app = App("fleet", on_error="dead_letter")  # a device that sends nonsense must not stop the others
readings = app.stream("readings", key=str, value=Reading, time=lambda reading: reading.at)

minutes = readings.window(tumbling("1m", grace="30s")).agg("minutes", readings=Count(), celsius=Mean("celsius"))
minutes.final().to("readings-per-minute")

states = app.store("states", key=str, value=str)


def heard(reading: Record[str, Reading], states: Store[str, str]) -> Iterator[object]:
    """Set the timer of the device again, and end its alert if it has one."""
    if states.get(reading.key) == "silent":
        yield "back"
    states[reading.key] = "online"
    yield reading.at(SILENCE, wall=True)


def silent(reading: Record[str, Reading], states: Store[str, str]) -> Iterator[str]:
    """Raise an alert, since no reading has replaced the timer."""
    states[reading.key] = "silent"
    yield "silent"


readings.process(heard, states, on_time=silent).to("alerts")
